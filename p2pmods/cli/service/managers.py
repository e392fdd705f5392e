"""The programs that start a user's services: systemd, launchd, and Task Scheduler on Windows.

Each runs a command at the user's login, and again when it failed, but not after it ended by itself.
"""

from __future__ import annotations

import os
import plistlib
import re
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol
from xml.sax.saxutils import escape

from p2pmods.cli.service.settings import LOG_FILE, settings_file
from p2pmods.errors import UserError, printable
from p2pmods.hints import hint
from p2pmods.system import macos
from p2pmods.system.onefile import one_file, own_arguments
from p2pmods.system.programs import invocation, look_path, of_windows

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

NAME: Final = "p2pmods"
MARK: Final = "# written by p2pmods service install"
DEADLINE: Final = 60.0  # seconds for systemctl and its like
UNLOADING: Final = 20.0  # seconds; bootout returns before launchd has let go of the agent (its ExitTimeOut)
_NO_PROGRAM: Final = re.compile(r"""["'\\\x00-\x1f\x7f]""")  # string_is_safe in systemd's config_parse_exec
DESCRIPTION: Final = "p2pmods: peer-to-peer Go module proxy"


class ServiceManager(Protocol):
    """`start` is what a person types to start a service that was stopped."""

    start: str

    def check(self) -> None:
        """UserError, which says what to do instead, where no service can be installed."""

    def installed(self) -> str | None:
        """Where the service is described; None when it is not installed."""

    def install(self, program: Path) -> str:
        """Install the service, or replace it, and start it. Returns the same. Raises UserError."""

    def remove(self) -> None:
        """The node must have ended. Removes what is there, also after a failed `install`. Raises UserError."""

    def log(self, data: Path) -> str:
        """Where to read what the node of `data` said."""

    def advice(self) -> list[str]:
        """Return the hints to print after `install`, without the `hint:` prefix."""


def service_manager(platform: str = sys.platform) -> ServiceManager:
    """That of this system."""
    managers: dict[str, type[Systemd | Launchd | TaskScheduler]] = {"darwin": Launchd, "win32": TaskScheduler}
    try:
        return managers.get(platform, Systemd)()
    except RuntimeError as error:
        raise UserError("cannot find your home directory\nhint: set HOME") from error


def node_arguments() -> list[str]:
    """What `sys.executable` gets to run the service's node."""
    return [*own_arguments(), "up", "--service", str(settings_file())]


class Systemd:
    """A user unit: https://www.freedesktop.org/software/systemd/man/latest/systemd.service.html."""

    start = f"systemctl --user start {NAME}"

    def __init__(self) -> None:
        home = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config")
        self._unit = home / "systemd" / "user" / f"{NAME}.service"

    def check(self) -> None:
        if not self._answers():
            in_wsl = ", or set systemd=true under [boot] in /etc/wsl.conf" * ("WSL_DISTRO_NAME" in os.environ)
            raise UserError(
                "cannot install the service: systemd is not running for your user "
                "(common in containers, in WSL and after `su`)\n"
                f"hint: run `{hint('up')}` from the container's entrypoint or your shell's startup file{in_wsl}"
            )

    def installed(self) -> str | None:
        return str(self._unit) if self._is_ours() else None

    def install(self, program: Path) -> str:
        if self._unit.exists() and not self._is_ours():
            raise UserError(
                f"cannot install the service: {self._unit} was not created by p2pmods\n"
                "hint: move that file, then run this command again"
            )
        if _NO_PROGRAM.search(str(program)):
            raise UserError(
                "cannot install the service: systemd does not allow a quote, a backslash or a control character in "
                f"a program's path\nhint: install p2pmods outside {printable(str(program.parent), 500)}"
            )
        self._unit.parent.mkdir(parents=True, exist_ok=True)
        self._unit.write_text(systemd_unit([str(program), *node_arguments()]), "utf-8")
        _do("systemctl", "--user", "daemon-reload")
        _do("systemctl", "--user", "enable", "--quiet", NAME)
        _do("systemctl", "--user", "restart", NAME)
        return str(self._unit)

    def remove(self) -> None:
        if not self._is_ours():
            return
        answers = self._answers()  # else it runs nothing, and there are only files
        if answers:
            _run("systemctl", "--user", "disable", "--quiet", "--now", NAME)
        self._unit.unlink()
        wanting = list(self._unit.parent.glob("*.wants"))
        for directory in wanting:
            (directory / self._unit.name).unlink(missing_ok=True)
        for directory in (*wanting, self._unit.parent, self._unit.parents[1]):
            with suppress(OSError):  # it is not empty
                directory.rmdir()
        if answers:
            _do("systemctl", "--user", "daemon-reload")

    def _answers(self) -> bool:
        """Whether a systemd runs for this user."""
        return (
            look_path("systemctl", os.environ) is not None
            and _run("systemctl", "--user", "show-environment").returncode == 0
        )

    def log(self, data: Path) -> str:
        return f"journalctl --user -u {NAME}"

    def advice(self) -> list[str]:
        import getpass

        if (Path("/var/lib/systemd/linger") / getpass.getuser()).exists():
            return []
        return ["run `loginctl enable-linger` to start the node at boot and keep it running after you log out"]

    def _is_ours(self) -> bool:
        try:
            return self._unit.read_text("utf-8", "replace").startswith(MARK)
        except OSError:
            return False


def systemd_unit(command: Sequence[str]) -> str:
    """The unit's text."""
    return f"""{MARK}
[Unit]
Description={DESCRIPTION}

[Service]
ExecStart=:{" ".join(map(_quoted, command))}
Restart=on-failure
RestartSec=10

[Install]
WantedBy=default.target
"""


def _quoted(word: str) -> str:
    """A word of a command line, which stays one. The colon before the command keeps `$` as it is."""
    return f'"{"".join(map(_escaped, word))}"'


def _escaped(character: str) -> str:
    if character in '\\"':
        return f"\\{character}"
    if character == "%":
        return "%%"
    if character.isprintable():
        return character
    return "".join(f"\\x{byte:02x}" for byte in os.fsencode(character))  # a line end would begin another setting


class Launchd:
    """A user agent: launchd.plist(5) and launchctl(1)."""

    def __init__(self) -> None:
        self._plist = Path.home() / "Library" / "LaunchAgents" / f"{NAME}.plist"
        self._domain = f"gui/{os.getuid() if sys.platform != 'win32' else 0}"
        self.start = f"launchctl kickstart {self._domain}/{NAME}"

    def check(self) -> None:
        """Every user has one."""

    def installed(self) -> str | None:
        return str(self._plist) if self._plist.exists() else None

    def install(self, program: Path) -> str:
        patience = 0.0
        if self._plist.exists():
            self._unload()
            patience = UNLOADING
        self._plist.parent.mkdir(parents=True, exist_ok=True)
        self._plist.write_bytes(launchd_agent([str(program), *node_arguments()]))
        _do("launchctl", "bootstrap", self._domain, str(self._plist), patience=patience)
        return str(self._plist)

    def remove(self) -> None:
        self._unload()
        self._plist.unlink(missing_ok=True)

    def _unload(self) -> None:
        _run("launchctl", "bootout", f"{self._domain}/{NAME}")  # fails when it is not loaded

    def log(self, data: Path) -> str:
        return str(data / LOG_FILE)

    def advice(self) -> list[str]:
        text = f"if `{hint('doctor')}` reports that macOS blocks the LAN, {macos.ALLOW}"
        return [text] if macos.guards_local_network() else []


def launchd_agent(command: Sequence[str]) -> bytes:
    """The property list. UserError for a path that none can hold."""
    table = {
        "Label": NAME,
        "ProgramArguments": list(command),
        "RunAtLoad": True,
        "KeepAlive": {"SuccessfulExit": False},  # launchd waits ten seconds between two starts
    }
    try:
        return plistlib.dumps(table)
    except ValueError as error:
        raise UserError(
            f"cannot install the service: invalid path for launchd: {printable(' '.join(command), 1000)}"
        ) from error


class TaskScheduler:
    """A task at the user's logon, which needs no administrator as long as its trigger names this user.

    Task Scheduler does not start a program again that ended with an error, so the task is `p2pmods service run`.
    """

    start = f"schtasks /Run /TN {NAME}"

    def check(self) -> None:
        """Every user has one."""

    def installed(self) -> str | None:
        return f"the task {NAME}" if _run("schtasks", "/Query", "/TN", NAME).returncode == 0 else None

    def install(self, program: Path) -> str:
        starter, arguments = program.with_name("pythonw.exe"), [*own_arguments(), "service", "run"]
        if one_file() is not None or not starter.exists():
            starter, arguments = Path(of_windows("conhost")), ["--headless", str(program), *arguments]
        text = logon_task(starter, arguments, os.environ)
        _run("schtasks", "/End", "/TN", NAME)  # of an earlier one; its node has ended
        with tempfile.TemporaryDirectory() as directory:
            file = Path(directory) / "task.xml"
            file.write_text(text, "utf-16")
            _do("schtasks", "/Create", "/F", "/TN", NAME, "/XML", str(file))
        _do("schtasks", "/Run", "/TN", NAME)
        return f"the task {NAME}"

    def remove(self) -> None:
        if self.installed() is not None:
            _do("schtasks", "/Delete", "/F", "/TN", NAME)

    def log(self, data: Path) -> str:
        return str(data / LOG_FILE)

    def advice(self) -> list[str]:
        return []


def start_without_window() -> int:
    """Run the service's node to its end; its exit status.

    On Windows it gets a console that is never shown. Without any, each go and git that it starts would open one.
    """
    program = Path(sys.executable)
    if program.name.lower() == "pythonw.exe":
        program = program.with_name("python.exe")
    nothing, hidden = subprocess.DEVNULL, getattr(subprocess, "CREATE_NO_WINDOW", 0)
    return subprocess.call([program, *node_arguments()], stdin=nothing, creationflags=hidden)


def logon_task(program: Path, arguments: Sequence[str], environ: Mapping[str, str]) -> str:
    """The task's XML. By default Windows would end a task after three days, or when the machine leaves its mains."""
    user = escape(f"{environ.get('USERDOMAIN', '.')}\\{environ['USERNAME']}")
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


def _do(*command: str, patience: float = 0.0) -> None:
    """Run it, again and again for `patience` seconds while it fails. Then UserError with what it said."""
    deadline = time.monotonic() + patience
    while (done := _run(*command)).returncode and time.monotonic() < deadline:
        time.sleep(patience / 100)
    if done.returncode:
        said = printable(
            (done.stderr or done.stdout).decode("oem" if os.name == "nt" else "utf-8", "replace").strip(), 500
        )
        raise UserError(f"`{' '.join(command[:3])}` failed: {said or f'exit status {done.returncode}'}")


def _run(*command: str) -> subprocess.CompletedProcess[bytes]:
    try:
        return subprocess.run(invocation(command, os.environ), capture_output=True, check=False, timeout=DEADLINE)
    except FileNotFoundError as error:
        raise UserError(
            f"cannot manage the service: {command[0]} was not found\n"
            f"hint: run `{hint('up')}` from your system's service manager"
        ) from error
    except subprocess.TimeoutExpired as error:
        raise UserError(f"`{' '.join(command[:3])}` timed out after {DEADLINE:.0f} s") from error
