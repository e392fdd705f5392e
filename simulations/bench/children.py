"""Child processes that cannot outlive their deadline or the block that started them."""

from __future__ import annotations

import os
import signal
import subprocess
import tempfile
import threading
import time
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final, Self

from p2pmods.base.errors import printable
from simulations.bench.process_usage import ProcessUsage, read_usage

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

STOP_TIMEOUT: Final = 10.0  # Seconds between asking a child to stop and killing its process group.


class BenchFailed(Exception):
    """Something could not be measured. The message gives the reason in one line."""


class Child:
    """A command that runs in its own process group.

    Leaving the `with` block stops it, and it is killed after `deadline` seconds. `cores` are the processors that it
    may run on; empty means all.
    """

    def __init__(
        self,
        arguments: Sequence[str],
        *,
        directory: Path,
        environ: Mapping[str, str],
        deadline: float,
        cores: frozenset[int] = frozenset(),
    ) -> None:
        self.arguments = list(arguments)
        self.deadline = deadline
        self._stderr = tempfile.TemporaryFile("a+b")  # noqa: SIM115 - closed with the child
        with pinned(cores):
            self.started = time.monotonic()
            self._process = subprocess.Popen(
                self.arguments,
                cwd=directory,
                env=dict(environ),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=self._stderr,
                start_new_session=True,
                text=True,
                encoding="utf-8",
            )
        self._timer = threading.Timer(deadline, self._kill)
        self._timer.daemon = True
        self._timer.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def pid(self) -> int:
        return self._process.pid

    def usage(self) -> ProcessUsage | None:
        return read_usage(self.pid)

    def error_output(self) -> str:
        """Return what the child has written to its standard error so far."""
        self._stderr.seek(0)
        return self._stderr.read().decode("utf-8", "replace")

    def write_line(self, text: str) -> None:
        """Write a line to the child's input. Raises BenchFailed if it has exited."""
        assert self._process.stdin is not None
        try:
            self._process.stdin.write(f"{text}\n")
            self._process.stdin.flush()
        except BrokenPipeError as error:
            raise BenchFailed(self._failure_reason()) from error

    def read_line(self, prefix: str = "") -> str:
        """Return the next output line that starts with `prefix`, without the prefix.

        Raises BenchFailed if the child exits first.
        """
        assert self._process.stdout is not None
        for line in self._process.stdout:
            if line.startswith(prefix):
                return line.removeprefix(prefix).rstrip("\n")
        raise BenchFailed(self._failure_reason())

    def finish(self) -> str:
        """Wait for the child to exit and return its output. Raises BenchFailed if it fails or times out."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.close()
        output = self._process.stdout.read()
        if self._process.wait() != 0:
            raise BenchFailed(self._failure_reason())
        return output

    def kill(self) -> None:
        """Kill the child and its descendants at once, without letting them clean up."""
        self._kill()
        self._process.wait()

    def stop(self) -> None:
        """Stop the child and its descendants. Safe to call after it has exited."""
        if self._process.poll() is None:
            self._process.terminate()
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(STOP_TIMEOUT)
        self._kill()
        self._timer.cancel()
        self._process.wait()
        for stream in (self._process.stdin, self._process.stdout, self._stderr):
            if stream is not None:
                with suppress(BrokenPipeError):  # Closing flushes any input that is still buffered.
                    stream.close()

    def _kill(self) -> None:
        try:
            if os.name == "posix":
                os.killpg(self.pid, signal.SIGKILL)
            else:
                self._process.kill()
        except (ProcessLookupError, PermissionError):  # macOS raises PermissionError for a group of zombies.
            pass

    def _failure_reason(self) -> str:
        self._process.wait()
        name = " ".join(self.arguments)[:120]
        if time.monotonic() - self.started >= self.deadline:
            return f"{name}: timed out after {self.deadline:.0f} s"
        lines = self.error_output().strip().splitlines()
        return f"{name}: {printable(lines[-1]) if lines else f'exit status {self._process.returncode}'}"


@contextmanager
def pinned(cores: frozenset[int]) -> Iterator[None]:
    """Restrict processes that start in the block to these processors, where the system supports that."""
    if not cores or not hasattr(os, "sched_setaffinity"):
        yield
        return
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, cores)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


def split_cores() -> tuple[frozenset[int], frozenset[int]]:
    """Return one processor for the server under test and the rest for the load, or empty sets if impossible."""
    if not hasattr(os, "sched_getaffinity"):
        return frozenset(), frozenset()
    first, *others = sorted(os.sched_getaffinity(0))
    return (frozenset({first}), frozenset(others)) if others else (frozenset(), frozenset())
