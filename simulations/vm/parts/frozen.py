"""A node that has stopped responding, and the harmless cases that look like one. All times are the guest's."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from simulations.vm.report import expect

if TYPE_CHECKING:
    from collections.abc import Iterator

    from simulations.vm.guest import Account
    from simulations.vm.office import Office

_RECOVERY_TIMEOUT: Final = 75  # Seconds within which a frozen node must be replaced.
_PAUSE_DURATION: Final = 90  # Seconds for which a migration or a suspend lasts.
_LOAD_DURATION: Final = 300  # Seconds. The load average takes minutes to rise.
_MAX_COMMAND_TIME: Final = 40  # Seconds. It is too short for the watchdog to have done the command's work.
_FREEZE: Final = "frozen=$(node_field pid) && kill -STOP $frozen"
_IS_GONE: Final = "test ! -e /proc/$frozen"
_MAIN_PID: Final = "systemctl --user show p2pmods.service --property MainPID --value"
# A sitecustomize module that delays the opening of the index, as a migration would.
_SLOW_MIGRATION: Final = f"""\
import sqlite3, time

connect = sqlite3.connect

def connect_slowly(*arguments, **options):
    sqlite3.connect = connect
    time.sleep({_PAUSE_DURATION})
    return connect(*arguments, **options)

sqlite3.connect = connect_slowly
"""
# Fifty busy processes. Each is a loop of NOPs, which takes the guest's time but costs the emulator almost nothing.
_LOAD: Final = """\
import ctypes, mmap, os

code = mmap.mmap(-1, 4096, prot=mmap.PROT_READ | mmap.PROT_WRITE | mmap.PROT_EXEC)
code.write(bytes.fromhex("90" * 500 + "e9") + (-505).to_bytes(4, "little", signed=True))
spin = ctypes.CFUNCTYPE(None)(ctypes.addressof(ctypes.c_char.from_buffer(code)))
for _ in range(49):
    if os.fork() == 0:
        break
spin()
"""


def frozen(office: Office) -> None:
    """The node is replaced if it freezes, but not after a slow start, a suspend or a high load."""
    dan = office.lone_developer()
    dan.wait_until("node_api status >/dev/null")
    _check_harmless_cases(office, dan)
    _check_recovery(office, dan)  # This shows that the node that survived those cases had a watchdog.
    office.guest.log_out(dan)


def _check_harmless_cases(office: Office, user: Account) -> None:
    check = office.report.check
    root = office.guest.root
    with check("a long migration causes no restart"):
        user.run("mkdir slow && systemctl --user set-environment PYTHONPATH=$HOME/slow")
        user.write("slow/sitecustomize.py", _SLOW_MIGRATION)
        user.run("systemctl --user restart p2pmods.service && systemctl --user unset-environment PYTHONPATH")
        with _surviving(office, user):
            user.wait_until("node_api status &>/dev/null")
    with check("a suspend causes no restart"), _surviving(office, user):
        root.run(f"rtcwake --mode mem --seconds {_PAUSE_DURATION}")
    with check("a load of 50 causes no restart"), _surviving(office, user):
        root.write("load.py", _LOAD)
        # Join the node's control group. From any other, the whole load would weigh only as much as one process.
        group = user.run("systemctl --user show p2pmods.service --property ControlGroup --value").strip()
        load = f"echo 0 >/sys/fs/cgroup{group}/cgroup.procs && timeout {_LOAD_DURATION} python load.py"
        average = root.run(f"({load}); cat /proc/loadavg").split()[0]
        expect(float(average) > 45, f"the load was only {average}")


@contextmanager
def _surviving(office: Office, user: Account) -> Iterator[None]:
    """Expect that the block lasts long enough for a restart, and that the same process serves `go` afterward."""
    pid, started = user.run(f"{_MAIN_PID} && date +%s").split()
    yield
    elapsed = int(user.run("date +%s")) - int(started)
    expect(elapsed >= _RECOVERY_TIMEOUT, f"the case lasted only {elapsed} s")
    user.run(f"GOPROXY=$(node_field api) download {office.upstream.new_module()}")
    user.run(_MAIN_PID, prints=f"^{pid}$")


def _check_recovery(office: Office, user: Account) -> None:
    check = office.report.check
    with check("after SIGSTOP, a new node completes the download within about a minute"):
        module = office.upstream.new_module()
        user.run(f"{_FREEZE} && time timeout {_RECOVERY_TIMEOUT} go mod download {module} && {_IS_GONE}")
        user.run(f"GOPROXY=$(node_field api)/cached-only download {module}")
    with check("the log has the reason and the frozen node's stacks"):
        user.run("p2pmods logs", prints="(?s)has stopped responding.*most recent call first")
    with check("`on` replaces a frozen node"):
        user.run(f"{_FREEZE} && time timeout {_MAX_COMMAND_TIME} p2pmods on && {_IS_GONE}")
        user.run(f"GOPROXY=$(node_field api) download {office.upstream.new_module()}")
    with check("`stop` ends a frozen node, and systemd does not restart it"):
        user.run(f"{_FREEZE} && time timeout {_MAX_COMMAND_TIME} p2pmods stop && {_IS_GONE}")
        user.run_failing("systemctl --user is-active p2pmods.service", prints="inactive|failed")
        user.run(f"GOPROXY=$(go env GOPROXY | cut -d '|' -f 1) download {office.upstream.new_module()}")
