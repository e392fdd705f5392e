"""The results of a run: one line for each check on standard output, and every command in a transcript."""

from __future__ import annotations

import time
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

_MAX_REASON_LINES: Final = 12


def expect(condition: object, failure: str) -> None:
    """Fail the current check with the message `failure` unless `condition` is true."""
    if not condition:
        raise BenchFailed(failure)


class Report:
    """Counts and prints the results of checks, and writes the transcript."""

    def __init__(self, transcript: Path) -> None:
        self.transcript = transcript
        self.passed = 0
        self.failed = 0
        transcript.write_text("")

    @contextmanager
    def check(self, promise: str) -> Iterator[None]:
        """Run the block as one check. It fails if the block raises BenchFailed, and the run then continues."""
        try:
            yield
        except BenchFailed as error:
            self.fail(promise, str(error))
        else:
            self.passed += 1
            self.show(f"  ok    {promise}")

    def fail(self, promise: str, reason: str) -> None:
        self.failed += 1
        self.show(f"  FAIL  {promise}")
        for line in reason.strip().splitlines()[-_MAX_REASON_LINES:]:
            self.show(f"          {line}")

    def show(self, line: str) -> None:
        """Print a line, and add it to the transcript."""
        print(line, flush=True)
        self.record(line)

    def record_command(self, user: str, line: str) -> None:
        self.record(f"[{time.strftime('%H:%M:%S')}] {user}$ {line}")

    def record(self, text: str) -> None:
        """Add text to the transcript only."""
        if text:
            with self.transcript.open("a") as file:
                print(text.rstrip("\n"), file=file)
