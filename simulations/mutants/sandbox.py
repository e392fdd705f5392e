"""Runs tests where mutated code can do no harm, although it deletes files and sends requests.

Each run has its own network with only loopback, and its own processes. Its user has no account on the machine, and
can write only to temporary directories. A read-only copy of the checkout appears at the path of the original, so that
the programs which tests start import the mutated code too.
"""

from __future__ import annotations

import ctypes
import json
import os
import pwd
import secrets
import struct
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from simulations.checkouts import ROOT, copy_checkout, pytest_command
from simulations.isolation import run_isolated, set_up_network
from simulations.mutants.confinement import EMPTIED, HOME, PLAN, RUNS, TEMPORARY
from simulations.mutants.ranking import Run

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from simulations.mutants.mutant import Mutant

_TIMED_OUT: Final = 124  # the exit status after a run's deadline
_OUTPUT: Final = HOME / "output"
_MAX_MEMORY: Final = 4 << 30  # bytes for each process, and for each temporary directory
_USER_IDS: Final = range(60_600, 61_100)  # Neither Debian nor systemd assigns these.
_MOUNT_SETATTR: Final = 442  # the number of the system call, on all common architectures
_AT_FDCWD: Final = -100
_AT_RECURSIVE: Final = 0x8000
_MOUNT_ATTR_RDONLY: Final = 1


class SandboxError(Exception):
    """The tests could not be run."""


class Result(NamedTuple):
    """The exit status and the output of pytest, and the last report about each test."""

    status: int
    output: str
    runs: list[Run]

    @property
    def was_cut_short(self) -> bool:
        """Whether a timeout or a crash has ended pytest."""
        return self.status == _TIMED_OUT or any(not run.has_passed and not run.seconds for run in self.runs)


class Sandbox:
    """A copy of the checkout in the empty directory `work`. Raises SandboxError unless the caller is Linux's root."""

    def __init__(self, work: Path) -> None:
        if sys.platform != "linux" or os.geteuid() != 0:
            raise SandboxError("mutants need Linux and root, to run as another user in their own namespaces")
        self._work = work
        self.checkout = work / "checkout"
        self.checkout.mkdir()
        copy_checkout(self.checkout)
        user = secrets.choice(sorted(set(_USER_IDS) - {account.pw_uid for account in pwd.getpwall()}))
        (work / "passwd").write_text(f"root:x:0:0::/root:/bin/sh\nmutant:x:{user}:{user}::{HOME}:/bin/sh\n")
        (work / "home" / ".cache").mkdir(parents=True)
        for path in work / "home", work / "home" / ".cache":
            os.chown(path, user, user)

    def run_tests(
        self,
        arguments: Sequence[str],
        deadline: float,
        *,
        mutant: Mutant | None = None,
        measured: Sequence[str] = (),
        timeouts: Mapping[str, float] | None = None,
    ) -> Result:
        """Run pytest for at most `deadline` seconds. `plugin.py` explains the last two arguments."""
        plan, runs, output = (self._work / "home" / path.name for path in (PLAN, RUNS, _OUTPUT))
        for path in plan, runs, output:
            path.unlink(missing_ok=True)
        plan.write_text(json.dumps({"measured": measured, "timeouts": timeouts}), "utf-8")
        if mutant is not None:
            (self._work / "mutant.py").write_text(mutant.source, "utf-8")
        plugins = ["-p", "simulations.mutants.plugin", "-o", f"cache_dir={TEMPORARY}/cache"]
        command = pytest_command(TEMPORARY, *plugins, *arguments)
        mutated_file = "" if mutant is None else mutant.change.file
        status = run_isolated(__name__, [str(self._work), mutated_file, str(deadline), *command])
        if not output.exists():
            raise SandboxError("cannot set up the sandbox")
        reports = runs.read_text("utf-8").splitlines() if runs.exists() else []
        latest = {run.test: run for run in (Run(**json.loads(line)) for line in reports)}
        return Result(status, output.read_text("utf-8", "replace"), list(latest.values()))


def _enter(work: Path, mutated_file: str, deadline: float, command: Sequence[str]) -> int:
    """Set up the new namespaces, and run the command in them as the owner of the sandbox's home."""
    set_up_network(work)  # This fails outside such namespaces.
    user = (work / "home").stat().st_uid
    subprocess.run(["mount", "--bind", work / "passwd", "/etc/passwd"], check=True)
    _replace_file_systems(work, mutated_file)
    with _OUTPUT.open("xb") as output:
        drop_rights = ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups", "--no-new-privs"]
        environ = {
            "HOME": str(HOME),
            "LANG": "C.UTF-8",
            "PATH": os.pathsep.join(filter(_is_open_to_all, os.get_exec_path())),
            "PYTHONHASHSEED": "0",
            "PYTHONPATH": str(ROOT),
            "PYTHONPYCACHEPREFIX": str(HOME / "bytecode"),
        }
        confined = ["prlimit", f"--data={_MAX_MEMORY}", *drop_rights, *command]
        try:
            return subprocess.call(
                confined,
                cwd=ROOT,
                env=environ,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                timeout=deadline,
            )
        except subprocess.TimeoutExpired:
            return _TIMED_OUT


def _is_open_to_all(directory: str) -> bool:
    """Return whether any user can enter a directory. Another one in PATH would turn "not found" into "denied"."""
    path = Path(directory)
    return path.is_dir() and all(part.stat().st_mode & 0o001 for part in (path, *path.parents))


def _replace_file_systems(work: Path, mutated_file: str) -> None:
    sources = {ROOT: work / "checkout", Path(sys.prefix): Path(sys.prefix), HOME: work / "home"}
    if mutated_file:
        sources[ROOT / mutated_file] = work / "mutant.py"
    # The new temporary directories may hide the sources, so those are opened first.
    descriptors = {target: os.open(source, os.O_PATH) for target, source in sources.items()}
    for directory in EMPTIED:
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={_MAX_MEMORY}", "tmpfs", directory], check=True)
    for target, descriptor in descriptors.items():
        if not target.exists():
            target.mkdir(parents=True)
        source = f"/proc/{os.getpid()}/fd/{descriptor}"
        subprocess.run(["mount", "--no-canonicalize", "--bind", source, target], check=True)
    _set_read_only(Path("/"), is_read_only=True, flags=_AT_RECURSIVE)
    for directory in *EMPTIED, HOME:
        _set_read_only(directory, is_read_only=False)


def _set_read_only(mount: Path, *, is_read_only: bool, flags: int = 0) -> None:
    """Change a mount in this namespace only. The `mount` command cannot do that recursively before version 2.39."""
    to_set, to_clear = (_MOUNT_ATTR_RDONLY, 0) if is_read_only else (0, _MOUNT_ATTR_RDONLY)
    attributes = struct.pack("4Q", to_set, to_clear, 0, 0)
    syscall = ctypes.CDLL(None, use_errno=True).syscall
    if syscall(_MOUNT_SETATTR, _AT_FDCWD, bytes(mount), flags, attributes, ctypes.c_size_t(len(attributes))) != 0:
        raise OSError(ctypes.get_errno(), f"cannot change the mount {mount}")


if __name__ == "__main__":
    sys.exit(_enter(Path(sys.argv[1]), sys.argv[2], float(sys.argv[3]), sys.argv[4:]))
