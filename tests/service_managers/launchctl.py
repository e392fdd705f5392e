"""A stand-in for launchctl(1). It keeps its state beside itself, and does not restart an agent that has crashed.

The command `login`, which the real one lacks, loads the user's agents as a new login does.
"""

import fcntl
import os
import plistlib
import resource
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

LOADED_AGENT = Path(__file__).with_name("agent.plist")
PID_FILE = Path(__file__).with_name("agent.pid")  # It is locked for as long as the agent runs.
DISABLED = Path(__file__).with_name("disabled")  # It exists while the job is disabled.
REFUSING = Path(__file__).with_name("refusing")  # While it exists, no agent is loaded, and no reason is given.
DENIED = Path(__file__).with_name("denied")  # See `deny_local_network` in the simulated Mac.
DOMAIN = f"gui/{os.getuid()}"
INHERITED_VARIABLES = ("HOME", "TMPDIR", "PYTHONPATH")  # The simulated Mac needs the last one.
MAX_OPEN_FILES = 256  # launchd's soft limit
FAILED = 5
NO_SUCH_SERVICE = 113


def agent() -> dict:
    return plistlib.loads(LOADED_AGENT.read_bytes())


def is_loaded(target: str) -> bool:
    return LOADED_AGENT.exists() and target == f"{DOMAIN}/{agent()['Label']}"


def start() -> None:
    env = {name: os.environ[name] for name in INHERITED_VARIABLES if name in os.environ}
    env["PATH"] = "/usr/bin:/bin:/usr/sbin:/sbin"
    env["MAC_DENIED_FILE"] = str(DENIED)
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (MAX_OPEN_FILES, hard_limit))
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    with PID_FILE.open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        process = subprocess.Popen(
            agent()["ProgramArguments"], cwd="/", env=env, pass_fds=[file.fileno()], start_new_session=True, **streams
        )
        file.write(str(process.pid))


def stop() -> None:
    with suppress(FileNotFoundError, ProcessLookupError), PID_FILE.open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.kill(int(file.read()), signal.SIGTERM)
            fcntl.flock(file, fcntl.LOCK_EX)


def bootstrap(file: Path) -> int:
    is_writable_by_others = any(path.stat().st_mode & 0o022 for path in (file, file.parent))
    if is_writable_by_others or any(path.exists() for path in (LOADED_AGENT, DISABLED, REFUSING)):
        sys.stderr.write("Bootstrap failed: 5: Input/output error\n")
        sys.stderr.write("Try re-running the command as root for richer errors.\n")
        return FAILED
    LOADED_AGENT.write_bytes(file.read_bytes())
    if agent().get("RunAtLoad"):
        start()
    return 0


def log_in() -> None:
    stop()
    LOADED_AGENT.unlink(missing_ok=True)
    for file in Path.home().glob("Library/LaunchAgents/*.plist"):
        bootstrap(file)


def main(arguments: list[str]) -> int:
    match arguments:
        case ["print", target]:
            return 0 if target == DOMAIN or is_loaded(target) else NO_SUCH_SERVICE
        case ["bootstrap", domain, file] if domain == DOMAIN:
            return bootstrap(Path(file))
        case ["print-disabled", domain] if domain == DOMAIN:
            state = "disabled" if DISABLED.exists() else "enabled"
            print(f'disabled services = {{\n\t"not.p2pmods" => disabled\n\t"p2pmods" => {state}\n}}')
        case ["disable", _]:
            DISABLED.touch()
        case ["enable", _]:
            DISABLED.unlink(missing_ok=True)
        case ["login"]:
            log_in()
        case ["kickstart", "-k", target] if is_loaded(target):
            stop()
            start()
        case ["bootout", target] if is_loaded(target):
            stop()
            LOADED_AGENT.unlink()
        case _:
            return FAILED
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
