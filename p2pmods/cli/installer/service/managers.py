"""The programs that start a user's services: systemd, launchd, and Task Scheduler on Windows.

Each starts the node when the user logs in and restarts it after a failure, but not after a clean exit. systemd
can also listen on the node's port and start it for the first request. Where there is no such program,
`Background` starts a detached process. That process and the Windows task are restarters (see `restarter.py`).
"""

from __future__ import annotations

import os
import plistlib
import re
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, Final, Protocol, TextIO
from xml.parsers.expat import ExpatError
from xml.sax.saxutils import escape

from p2pmods.base.errors import UserError, printable
from p2pmods.base.httpd.inherited import LAUNCHD_SOCKET_NAME
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.files import write_atomic
from p2pmods.base.system.inspection import Inspection
from p2pmods.base.system.onefile import p2pmods_arguments, standalone_binary
from p2pmods.base.system.programs import invocation, look_path, windows_program
from p2pmods.base.system.windows import user_sid
from p2pmods.cli.installer.service import restarter
from p2pmods.cli.installer.service.exported_task import ExportedTask, parse_exported_task
from p2pmods.cli.installer.service.log_file import LOG_FILE, BoundedLog
from p2pmods.cli.installer.service.settings import find_restarter, saved_settings, settings_file, start_record
from p2pmods.config.state.data_directory import make_data_directory

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from p2pmods.cli.installer.service.settings import ServiceSettings
    from p2pmods.config.values.values import Address

NAME: Final = "p2pmods"
SOCKET_UNIT: Final = f"{NAME}.socket"
UNIT_MARKER: Final = "# written by p2pmods service install"
COMMAND_TIMEOUT: Final = 60.0  # Seconds for `systemctl` and similar commands.
UNLOAD_TIMEOUT: Final = 20.0  # Seconds. `bootout` returns before launchd has released the agent (ExitTimeOut).
# Characters that systemd rejects in a program's path: string_is_safe in its config_parse_exec.
_UNSAFE_IN_PROGRAM_PATH: Final = re.compile(r"""["'\\\x00-\x1f\x7f]""")
_START_LIMIT: Final = "StartLimitIntervalSec=30\nStartLimitBurst=10\n"  # More than a node's own backoff allows.
_WRITABLE_BY_OTHERS: Final = 0o022  # launchd refuses a file or a directory with these permissions.
_LOGIN_ITEMS_HINT: Final = "allow Python or p2pmods in System Settings > General > Login Items"
_LAUNCHCTL_ADVICE: Final = "Try re-running"  # It goes on to suggest root, which has no place in a user's setup.
DESCRIPTION: Final = "p2pmods: peer-to-peer Go module proxy"


class ServiceManager(Protocol):
    """The operating system's manager for user services. `can_hold_socket` means that it has socket activation."""

    can_hold_socket: bool = False
    keeps_withdrawn_service: bool = False  # whether the service is still defined after `withdraw`

    def is_available(self) -> bool:
        """Return whether the manager is running for this user."""

    def installed(self) -> str | None:
        """Return where the service is defined, or None if it is not installed."""

    def install(self, program: Path, socket: Address | None = None) -> None:
        """Install or replace the service, and start it. Raises UserError.

        If `socket` is given, the manager listens on that address and passes the socket to the node.
        """

    def holds_socket(self) -> bool:
        """Return whether the manager is listening for a service that was installed with a socket."""
        return False

    def restart(self) -> None:
        """Start the node, ending any process that the service still has. Raises UserError."""

    def stop(self) -> None:
        """End any process that the service still has, so that a crashed node is not restarted. Raises UserError."""

    def is_outdated(self) -> bool:
        """Return whether the service must be defined again, as when an earlier release gave it a slower restart."""
        return False

    def refusal(self) -> UserError | None:
        """Return why the manager is not going to start the installed service, if it can tell without trying."""
        return None

    def withdraw(self) -> None:
        """Make way for a background node, after the manager has refused the service. Raises UserError."""
        self.remove()

    def remove(self) -> None:
        """Remove the service, or whatever a failed `install` left. The node must have stopped. Raises UserError."""

    def retire(self) -> None:
        """Like `remove`, for the service's own node, which is about to exit and must not be ended or waited for."""


def service_manager(platform: str = sys.platform) -> ServiceManager:
    """Return the service manager for `platform`."""
    managers: dict[str, type[Systemd | Launchd | TaskScheduler]] = {"darwin": Launchd, "win32": TaskScheduler}
    try:
        return managers.get(platform, Systemd)()
    except RuntimeError as error:
        raise UserError("cannot find your home directory\nhint: set HOME") from error


def manager_of(settings: ServiceSettings | None) -> ServiceManager:
    """Return whatever runs the service that has these settings."""
    return Background(settings) if settings is not None and settings.is_background else service_manager()


def node_arguments() -> list[str]:
    """Return the arguments with which `sys.executable` runs the service's node."""
    return [*p2pmods_arguments(), "up", "--service", str(settings_file())]


def node_command(program: Path) -> list[str]:
    """Return the command with which a restarter that is run by `program` starts the node."""
    return [
        str(program.with_name("python.exe") if program.name.lower() == "pythonw.exe" else program),
        *node_arguments(),
    ]


def restarter_arguments(program: Path) -> list[str]:
    return [*p2pmods_arguments(), *restarter.ARGUMENTS, start_record().path, *node_command(program)]


def end_restarter() -> None:
    """End the restarter, if there is one, and any node that it is starting."""
    if (process := find_restarter()) is None:
        return
    from p2pmods.builds.sessions.client_process import is_alive

    with Inspection():
        # Windows has no signal that the restarter could pass on.
        for each in (process, *(process.children(recursive=True) if os.name == "nt" else ())):
            each.terminate()
    deadline = time.monotonic() + UNLOAD_TIMEOUT
    while is_alive(process):  # Its command line vanishes earlier, while it still holds its lock and socket.
        if time.monotonic() > deadline:
            raise UserError(
                f"the service did not stop within {UNLOAD_TIMEOUT:.0f} s",
                hint=f"kill process {process.pid} and its child",
            )
        time.sleep(restarter.POLL_INTERVAL)


class Systemd(ServiceManager):
    """A systemd user unit. See https://www.freedesktop.org/software/systemd/man/latest/systemd.service.html."""

    can_hold_socket = True

    def __init__(self) -> None:
        home = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config")
        self._unit = home / "systemd" / "user" / f"{NAME}.service"
        self._socket_unit = self._unit.with_name(SOCKET_UNIT)

    def installed(self) -> str | None:
        return str(self._unit) if _is_our_unit(self._unit) else None

    def install(self, program: Path, socket: Address | None = None) -> None:
        for unit in (self._unit, self._socket_unit) if socket else (self._unit,):
            if unit.exists() and not _is_our_unit(unit):
                raise UserError(
                    f"cannot install the service: {unit} was not created by p2pmods\n"
                    "hint: move that file, then run this command again"
                )
        if _UNSAFE_IN_PROGRAM_PATH.search(str(program)):
            raise UserError(
                "cannot install the service: systemd does not allow a quote, a backslash or a control character in "
                f"a program's path\nhint: install p2pmods outside {printable(str(program.parent), 500)}"
            )
        self._unit.parent.mkdir(parents=True, exist_ok=True)
        if _is_our_unit(self._socket_unit):  # A socket unit that is listening would keep its old address.
            _run("systemctl", "--user", "stop", SOCKET_UNIT, NAME)
            self._delete(self._socket_unit)
        if socket is not None:
            self._write_socket_unit(socket)
        self._unit.write_text(systemd_unit([str(program), *node_arguments()], has_socket=socket is not None), "utf-8")
        run_checked("systemctl", "--user", "daemon-reload")
        run_checked("systemctl", "--user", "enable", "--quiet", NAME)
        self.restart()

    def _write_socket_unit(self, socket: Address) -> None:
        settings = saved_settings()
        self._socket_unit.write_text(systemd_socket_unit(socket, settings.bridge_host if settings else None), "utf-8")

    def holds_socket(self) -> bool:
        try:
            return _run("systemctl", "--user", "is-active", "--quiet", SOCKET_UNIT).returncode == 0
        except UserError:
            return False

    def move_socket(self, socket: Address) -> None:
        """Change the address in the socket unit, without stopping the node. Raises UserError and OSError."""
        if _is_our_unit(self._socket_unit):
            _run("systemctl", "--user", "stop", SOCKET_UNIT)
            self._write_socket_unit(socket)
            _run("systemctl", "--user", "daemon-reload")

    def reopen_socket(self) -> None:
        """Queue a restart of the service, because systemd refuses to start a socket while its service runs."""
        with suppress(UserError):
            self.reset_start_limit()
            _run("systemctl", "--user", "--no-block", "restart", NAME)

    def reset_start_limit(self) -> None:
        """Make systemd forget earlier starts. After too many, it refuses to start the node and closes its port."""
        _run("systemctl", "--user", "reset-failed", NAME, SOCKET_UNIT)

    def restart(self) -> None:
        self.reset_start_limit()
        run_checked("systemctl", "--user", "restart", NAME)

    def stop(self) -> None:
        _run("systemctl", "--user", "stop", NAME)

    def is_outdated(self) -> bool:
        command = [sys.executable, *node_arguments()]
        old = systemd_unit(command).replace(_START_LIMIT, "")
        old = old.replace(_exec_start(command), f":{' '.join(map(_quoted, command))}")
        return self._unit.read_text("utf-8", "replace") == old.replace("RestartSec=1\n", "RestartSec=10\n")

    def remove(self) -> None:
        units = [unit for unit in (self._socket_unit, self._unit) if _is_our_unit(unit)]
        if not units:
            return
        is_running = self.is_available()  # If systemd is not running, there are only files to remove.
        if is_running:
            _run("systemctl", "--user", "disable", "--quiet", "--now", *(unit.name for unit in units))
            _run("systemctl", "--user", "reset-failed", *(unit.name for unit in units))
        self._delete_all(units)
        if is_running:
            run_checked("systemctl", "--user", "daemon-reload")

    def retire(self) -> None:
        units = [unit for unit in (self._socket_unit, self._unit) if _is_our_unit(unit)]
        self._delete_all(units)
        if self._socket_unit in units:  # Otherwise `go` would wait in it. The service does not stop with it.
            _run("systemctl", "--user", "stop", SOCKET_UNIT)
        _run("systemctl", "--user", "daemon-reload")

    def _delete_all(self, units: Sequence[Path]) -> None:
        for unit in units:
            self._delete(unit)
        for directory in (*self._unit.parent.glob("*.wants"), self._unit.parent, self._unit.parents[1]):
            with suppress(OSError):  # Keep the directory if it is not empty.
                directory.rmdir()

    def _delete(self, unit: Path) -> None:
        unit.unlink()
        for directory in unit.parent.glob("*.wants"):
            (directory / unit.name).unlink(missing_ok=True)

    def is_available(self) -> bool:
        return (
            look_path("systemctl", os.environ) is not None
            and _run("systemctl", "--user", "show-environment").returncode == 0
        )


def _is_our_unit(unit: Path) -> bool:
    try:
        return unit.read_text("utf-8", "replace").startswith(UNIT_MARKER)
    except OSError:
        return False


def systemd_unit(command: Sequence[str], *, has_socket: bool = False) -> str:
    """Return the text of the unit file that runs `command`.

    A node that keeps crashing delays its own start, and refuses requests meanwhile (see `node_process.py`). If the
    program cannot even run, the start limit makes systemd give up and close the port. The socket is wanted and not
    required, so that the node can move to a free port if another user has taken its own.
    """
    dependencies = f"Wants={SOCKET_UNIT}\nAfter={SOCKET_UNIT}\n"
    also = f"Also={SOCKET_UNIT}\n"
    return f"""{UNIT_MARKER}
[Unit]
Description={DESCRIPTION}
{dependencies if has_socket else ""}{_START_LIMIT}
[Service]
ExecStart={_exec_start(command)}
Restart=on-failure
RestartSec={"100ms" if has_socket else 1}

[Install]
WantedBy=default.target
{also if has_socket else ""}"""


def systemd_socket_unit(socket: Address, bridge_host: str | None = None) -> str:
    """Return the text of the unit file that listens on `socket` for the service. See systemd.socket(5).

    It listens on Docker's `bridge_host` too, which may not exist yet.
    """
    bridge = f"ListenStream={bridge_host}:{socket.port}\nFreeBind=yes\n" if bridge_host else ""
    return f"""{UNIT_MARKER}
[Unit]
Description={DESCRIPTION} (socket)

[Socket]
ListenStream={socket}
{bridge}BindIPv6Only=ipv6-only

[Install]
WantedBy=sockets.target
"""


def _exec_start(command: Sequence[str]) -> str:
    """Return the value of ExecStart that runs `command` literally. RHEL 8 has systemd 239, without the `:` prefix.

    systemd expands `$` in every argument, including argv[0], but not in the path that it executes. Python finds its
    virtual environment through argv[0], so a path with `$` needs the `@` prefix, which sets the two separately.
    """
    arguments = " ".join(_quoted(word.replace("$", "$$")) for word in command)
    return f"@{_quoted(command[0])} {arguments}" if "$" in command[0] else arguments


def _quoted(word: str) -> str:
    """Quote one word of an ExecStart line. This does not escape `$`."""
    return f'"{"".join(map(_escaped, word))}"'


def _escaped(character: str) -> str:
    if character in '\\"':
        return f"\\{character}"
    if character == "%":
        return "%%"
    if character.isprintable():
        return character
    return "".join(f"\\x{byte:02x}" for byte in os.fsencode(character))  # A newline would start another setting.


class Launchd(ServiceManager):
    """A launchd user agent. See launchd.plist(5) and launchctl(1). Only agents of earlier releases have a socket."""

    can_hold_socket = False  # launchd would keep the port open after Python is removed, and `go` would wait forever.
    keeps_withdrawn_service = True

    def __init__(self) -> None:
        self._plist = Path.home() / "Library" / "LaunchAgents" / f"{NAME}.plist"
        self._domain = f"gui/{os.getuid() if sys.platform != 'win32' else 0}"

    def is_available(self) -> bool:
        return _run("launchctl", "print", self._domain).returncode == 0  # It fails without a graphical login.

    def installed(self) -> str | None:
        return str(self._plist) if self._plist.exists() else None

    def install(self, program: Path, socket: Address | None = None) -> None:
        agent = launchd_agent([str(program), *node_arguments()], socket)
        retry_timeout = UNLOAD_TIMEOUT if self._is_loaded() else 0.0
        self.stop()
        self._write(agent)
        self._load("bootstrap", self._domain, str(self._plist), retry_timeout=retry_timeout)

    def _write(self, agent: bytes) -> None:
        """Replace the agent's file, with permissions that launchd accepts whatever the umask is. Raises OSError."""
        directory = self._plist.parent
        directory.mkdir(parents=True, exist_ok=True)
        if (mode := directory.stat().st_mode) & _WRITABLE_BY_OTHERS:
            with suppress(PermissionError):  # It belongs to another user, so launchd decides.
                directory.chmod(mode & ~_WRITABLE_BY_OTHERS)
        write_atomic(self._plist, agent, is_replaceable=True)
        self._plist.chmod(0o644)

    def _load(self, *arguments: str, retry_timeout: float = 0.0) -> None:
        """Run a `launchctl` command that starts the agent. Its own error is the same for nearly every cause."""
        if (refusal := self.refusal()) is not None:
            raise refusal
        try:
            run_checked("launchctl", *arguments, retry_timeout=retry_timeout)
        except UserError as error:
            cause = str(error).partition(_LAUNCHCTL_ADVICE)[0].removesuffix("\\n").strip()
            raise UserError(cause, hint=f"to start the node at login, {_LOGIN_ITEMS_HINT}") from error

    def refusal(self) -> UserError | None:
        """A job stays disabled until the user enables it, which p2pmods never does for them."""
        try:
            jobs = run_checked("launchctl", "print-disabled", self._domain)
        except UserError:  # Only an attempt to load the agent can tell.
            return None
        if not re.search(rf'"{NAME}" => (disabled|true)\b', jobs):  # Older versions of macOS print `true`.
            return None
        enable = f"launchctl enable {self._domain}/{NAME}"
        return UserError(
            "the launch agent is disabled", hint=f"to start the node at login, {_LOGIN_ITEMS_HINT}, or run `{enable}`"
        )

    def withdraw(self) -> None:
        self.stop()  # The file stays, because Login Items would otherwise have no switch for the agent.

    def holds_socket(self) -> bool:
        return self._is_loaded()

    def _is_loaded(self) -> bool:
        return _run("launchctl", "print", f"{self._domain}/{NAME}").returncode == 0

    def move_socket(self, socket: Address) -> None:
        """Change the address that launchd opens at the next login. An agent cannot reload itself. Raises OSError."""
        with suppress(FileNotFoundError, ValueError, ExpatError, LookupError, TypeError):
            command = plistlib.loads(self._plist.read_bytes())["ProgramArguments"]
            self._plist.write_bytes(launchd_agent(command, socket))

    def restart(self) -> None:
        end_restarter()
        _run("launchctl", "bootstrap", self._domain, str(self._plist))  # Fails if the agent is loaded.
        self._load("kickstart", "-k", f"{self._domain}/{NAME}")

    def stop(self) -> None:
        end_restarter()  # It may be standing in for the agent (see `fallback.py`).
        _run("launchctl", "bootout", f"{self._domain}/{NAME}")  # Fails if the agent is not loaded.

    def is_outdated(self) -> bool:
        with suppress(OSError, ValueError, ExpatError, LookupError, TypeError):
            if self._plist.stat().st_mode & _WRITABLE_BY_OTHERS:
                return True
            agent = plistlib.loads(self._plist.read_bytes())
            return agent["ProgramArguments"][0] == sys.executable and "ProcessType" not in agent
        return False

    def remove(self) -> None:
        self.stop()
        self._plist.unlink(missing_ok=True)

    def retire(self) -> None:
        self._plist.unlink(missing_ok=True)  # The agent stays loaded until logout, but a clean exit is final.


def launchd_agent(command: Sequence[str], socket: Address | None = None) -> bytes:
    """Return the agent's property list. Raises UserError for a path that a property list cannot represent."""
    agent: dict[str, Any] = {
        "Label": NAME,
        "ProgramArguments": list(command),
        "RunAtLoad": True,
        "KeepAlive": {"SuccessfulExit": False},
        "ThrottleInterval": 1,  # Seconds between starts, instead of ten. The node has its own backoff.
        "ProcessType": "Interactive",  # Otherwise launchd limits the CPU and I/O for which `go` is waiting.
    }
    if socket is not None:
        family = "IPv6" if ":" in socket.host else "IPv4"
        listener = {"SockNodeName": socket.host, "SockServiceName": str(socket.port), "SockFamily": family}
        agent["Sockets"] = {LAUNCHD_SOCKET_NAME: listener}
    try:
        return plistlib.dumps(agent)
    except ValueError as error:
        raise UserError(
            f"cannot install the service: invalid path for launchd: {printable(' '.join(command), 1000)}"
        ) from error


class TaskScheduler(ServiceManager):
    """A Windows task that runs at logon. It needs no administrator as long as its trigger names this user.

    Task Scheduler does not restart a program that exits with an error, so the task runs a restarter.

    All users share one set of task names, so this one ends in the user's SID. Earlier releases used NAME for
    everybody. That former task is touched only if it runs as this user.
    """

    def __init__(self) -> None:
        self._name = f"{NAME}-{user_sid()}"

    def is_available(self) -> bool:
        return look_path("schtasks", os.environ) is not None

    def installed(self) -> str | None:
        return next((f"the task {name}" for name in self._own_tasks()), None)

    def _own_tasks(self) -> Iterator[str]:
        if _run("schtasks", "/Query", "/TN", self._name).returncode == 0:
            yield self._name
        if self._former_task() is not None:
            yield NAME

    def _former_task(self) -> ExportedTask | None:
        """Return the task of an earlier release, unless it is missing, unreadable or another user's."""
        result = _run("schtasks", "/Query", "/TN", NAME, "/XML")
        task = parse_exported_task(result.stdout) if result.returncode == 0 else None
        return task if task is not None and task.runs_as(user_sid(), _account_name(os.environ)) else None

    def _has_former_task_for(self, program: Path) -> bool:
        task = self._former_task()
        return task is not None and task.runs(*_task_command(program))

    def install(self, program: Path, socket: Address | None = None) -> None:
        text = logon_task(*_task_command(program), os.environ)
        self.stop()
        with tempfile.TemporaryDirectory() as directory:
            file = Path(directory) / "task.xml"
            file.write_text(text, "utf-16")
            run_checked("schtasks", "/Create", "/F", "/TN", self._name, "/XML", str(file))
        if self._former_task() is not None:
            self._replace_former_task(program)
        self._start()

    def _replace_former_task(self, program: Path) -> None:
        """Leave one task. Windows may refuse to delete one that was created in an administrator's terminal."""
        try:
            self._delete(NAME)
        except UserError as error:
            self._delete(self._name)
            if not self._has_former_task_for(program):
                hint = f"run `schtasks /Delete /TN {NAME}` as an administrator, then run this command again"
                raise UserError(f"cannot replace the task {NAME}: {error}", hint=hint) from error

    def is_outdated(self) -> bool:
        return self._has_former_task_for(Path(sys.executable))

    def restart(self) -> None:
        self.stop()
        self._start()

    def _start(self) -> None:
        run_checked("schtasks", "/Run", "/TN", next(self._own_tasks(), self._name))

    def stop(self) -> None:
        end_restarter()
        for name in self._own_tasks():
            _run("schtasks", "/End", "/TN", name)

    def remove(self) -> None:
        if self.installed() is not None:
            self.stop()
            self.retire()

    def retire(self) -> None:
        for name in self._own_tasks():
            self._delete(name)

    def _delete(self, name: str) -> None:
        run_checked("schtasks", "/Delete", "/F", "/TN", name)


def _task_command(program: Path) -> tuple[Path, list[str]]:
    """Return the program and the arguments with which a task runs the restarter without a window."""
    starter, arguments = program.with_name("pythonw.exe"), restarter_arguments(program)
    if standalone_binary() is not None or not starter.exists():
        return Path(windows_program("conhost")), ["--headless", str(program), *arguments]
    return starter, arguments


def _account_name(environ: Mapping[str, str]) -> str:
    return f"{environ.get('USERDOMAIN', '.')}\\{environ['USERNAME']}"


class Background(ServiceManager):
    """A detached restarter in place of a service, as in containers and WSL."""

    _started: ClassVar[list[subprocess.Popen[bytes]]] = []  # The restarters that this command has started.

    def __init__(self, settings: ServiceSettings) -> None:
        self._settings = settings

    def is_available(self) -> bool:
        return True

    def installed(self) -> str | None:
        return "a background process"

    def install(self, program: Path, socket: Address | None = None) -> None:
        self.stop()
        data = self._settings.data
        make_data_directory(data)
        flags = getattr(subprocess, "CREATE_NO_WINDOW", 0) | getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0)
        with ExitStack() as stack:
            output: TextIO | int = subprocess.DEVNULL
            with suppress(OSError):  # The node opens the log itself. This catches only the errors before that.
                output = stack.enter_context(BoundedLog(data / LOG_FILE))
            process = subprocess.Popen(
                [program, *restarter_arguments(program)],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                cwd=data.anchor,  # Do not keep the current directory in use.
                env=self._settings.node_environment(os.environ),
                start_new_session=os.name != "nt",
                creationflags=flags,
            )
        self._started.append(process)

    @classmethod
    def has_failed(cls) -> bool:
        """Return whether the node that this command started last has failed, or its restarter has."""
        return start_record().crashes > 0 or bool(cls._started and cls._started[-1].poll())

    def restart(self) -> None:
        self.install(Path(sys.executable))

    def remove(self) -> None:
        self.stop()
        if self._settings.refusal is not None:
            with suppress(UserError, OSError):  # The manager may refuse this too.
                service_manager().remove()

    def retire(self) -> None:
        """The restarter exits with its node."""
        if self._settings.refusal is not None:
            with suppress(UserError, OSError):
                service_manager().retire()

    def stop(self) -> None:
        end_restarter()
        while self._started:  # One that has only just started is not in the record yet.
            process = self._started.pop()
            process.terminate()
            with suppress(subprocess.TimeoutExpired):
                process.wait(UNLOAD_TIMEOUT)


def background_advice() -> str:
    """Return how a node without a service manager survives a reboot."""
    in_wsl = ", or set systemd=true under [boot] in /etc/wsl.conf and run this command again"
    advice = f"run `{suggest('on --yes')}` after each reboot, or add it to the container's entrypoint"
    return advice + in_wsl * ("WSL_DISTRO_NAME" in os.environ)


def logon_task(program: Path, arguments: Sequence[str], environ: Mapping[str, str]) -> str:
    """Return the task's XML. It overrides the defaults that stop a task after three days or on battery power."""
    user = escape(_account_name(environ))
    return f"""<?xml version="1.0" encoding="UTF-16"?>
<Task version="1.2" xmlns="http://schemas.microsoft.com/windows/2004/02/mit/task">
  <RegistrationInfo><Description>{escape(DESCRIPTION)}</Description></RegistrationInfo>
  <Triggers><LogonTrigger><Enabled>true</Enabled><UserId>{user}</UserId></LogonTrigger></Triggers>
  <Principals>
    <Principal id="Author">
      <UserId>{user}</UserId><LogonType>InteractiveToken</LogonType><RunLevel>LeastPrivilege</RunLevel>
    </Principal>
  </Principals>
  <Settings>
    <MultipleInstancesPolicy>IgnoreNew</MultipleInstancesPolicy>
    <DisallowStartIfOnBatteries>false</DisallowStartIfOnBatteries>
    <StopIfGoingOnBatteries>false</StopIfGoingOnBatteries>
    <ExecutionTimeLimit>PT0S</ExecutionTimeLimit>
    <Priority>5</Priority>
  </Settings>
  <Actions Context="Author">
    <Exec>
      <Command>{escape(str(program))}</Command>
      <Arguments>{escape(subprocess.list2cmdline(arguments))}</Arguments>
    </Exec>
  </Actions>
</Task>
"""


def run_checked(*command: str, retry_timeout: float = 0.0) -> str:
    """Run a command and return its output. Raises UserError if it still fails after `retry_timeout` seconds."""
    deadline = time.monotonic() + retry_timeout
    while (result := _run(*command)).returncode and time.monotonic() < deadline:
        time.sleep(retry_timeout / 100)
    if result.returncode:
        output = printable(
            (result.stderr or result.stdout).decode("oem" if os.name == "nt" else "utf-8", "replace").strip(), 500
        )
        raise UserError(f"`{' '.join(command[:3])}` failed: {output or f'exit status {result.returncode}'}")
    return result.stdout.decode("utf-8", "replace")


def _run(*command: str) -> subprocess.CompletedProcess[bytes]:
    try:
        return subprocess.run(
            invocation(command, os.environ), capture_output=True, check=False, timeout=COMMAND_TIMEOUT
        )
    except FileNotFoundError as error:
        raise UserError(
            f"cannot manage the service: {command[0]} was not found\n"
            f"hint: run `{suggest('up')}` from your system's service manager"
        ) from error
    except subprocess.TimeoutExpired as error:
        raise UserError(f"`{' '.join(command[:3])}` timed out after {COMMAND_TIMEOUT:.0f} s") from error
