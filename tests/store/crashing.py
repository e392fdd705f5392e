"""A program that test_commit_faults.py runs to break a commit at each of its steps.

`python -m tests.store.crashing MODE TEMPLATE RESULTS` commits a zip many times, each time in a forked child and in a
new copy of the data directory TEMPLATE, which stays in RESULTS. In the mode `steps`, the children kill themselves.
The modes `kills` and `errors` run under strace, which injects a fault into each thread's FAULTY_CALL.
"""

from __future__ import annotations

import errno
import os
import shutil
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count, product
from pathlib import Path
from typing import TYPE_CHECKING, Any

from p2pmods.base.errors import StoreError
from tests.store.opening import open_store
from tests.store.samples import key, put

if TYPE_CHECKING:
    from collections.abc import Callable

STEPS = ("open", "write", "fsync", "replace", "mkdir", "lstat", "fstat", "close", "unlink")
FAULTY_CALL = 150  # It is beyond the number of calls with which a store is opened and closed.
# For each system call, a way to make it that fails without any effect.
IDLE_CALLS: dict[str, Callable[[], object]] = {
    "fsync": lambda: os.fsync(9999),
    "fdatasync": lambda: os.fdatasync(9999),
    "rename": lambda: os.rename("", ""),
    "pwrite64": lambda: os.pwrite(9999, b"x", 0),
}
ERRORS = {"fsync": "EIO", "rename": "ENOSPC", "pwrite64": "ENOSPC"}
MISSED = 3  # The exit status of a child whose commit ended before the call that was to fail.


def kill_at_step(step: str, number: int, after: bool, data: Path) -> int:
    """Commit, and kill this process before or after the commit's `number`th call of `os.<step>`."""
    store = open_store(data)
    real: Callable[..., Any] = getattr(os, step)
    calls = 0

    def hooked(*args: Any, **kwargs: Any) -> Any:
        nonlocal calls
        calls += 1
        if calls == number and not after:
            os.kill(os.getpid(), signal.SIGKILL)
        result = real(*args, **kwargs)
        if calls == number:
            os.kill(os.getpid(), signal.SIGKILL)
        return result

    setattr(os, step, hooked)
    put(store, key("zip"), proven=True)
    return MISSED


def fail_system_call(call: str, number: int, is_fatal: bool, data: Path) -> int:
    """Commit so that strace's fault hits the commit's `number`th `call`, and print the outcome.

    The commit runs in a new thread, whose calls strace counts from one.
    """

    def commit() -> int:
        make_idle_calls(call, FAULTY_CALL - number)
        try:
            put(store, key("zip"), proven=True)
            outcome = "committed"
        except StoreError as error:
            outcome = f"refused: {error}"
        if is_fatal or make_idle_calls(call, number):
            return MISSED
        print(data.name, outcome, flush=True)
        return 0

    store = open_store(data)
    with ThreadPoolExecutor(1) as thread:
        status = thread.submit(commit).result()
    store.close()
    return status


def make_idle_calls(call: str, times: int) -> bool:
    """Make a system call repeatedly, and return whether strace injected an error."""
    for _ in range(times):
        try:
            IDLE_CALLS[call]()
        except OSError as error:
            if error.errno not in (errno.EBADF, errno.ENOENT):
                return True
    return False


def is_hit(template: Path, data: Path, commit: Callable[[Path], int]) -> bool:
    """Run `commit` in a child, on a copy of `template`. Return whether it met its fault, and keep the copy if so."""
    shutil.copytree(template, data)
    child = os.fork()
    if child == 0:
        os._exit(commit(data))  # An exception ends the child with the status 1.
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert status in (0, MISSED, -signal.SIGKILL), data.name
    if status == MISSED:
        shutil.rmtree(data)
    return status != MISSED


def main(mode: str, template: Path, results: Path) -> None:
    if mode == "steps":
        for step, when in product(STEPS, ("before", "after")):
            for number in count(1):
                commit = partial(kill_at_step, step, number, when == "after")
                if not is_hit(template, results / f"{step}-{number}-{when}", commit):
                    break
        return
    for call in IDLE_CALLS if mode == "kills" else ERRORS:
        for number in count(1):
            commit = partial(fail_system_call, call, number, mode == "kills")
            if not is_hit(template, results / f"{call}-{number}", commit):
                break


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3]))
