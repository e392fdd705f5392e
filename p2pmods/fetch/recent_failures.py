"""The last failed requests, for `status`. With a `|` in GOPROXY go prints only the last proxy's error, not ours.

A request that succeeds later is removed.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from p2pmods.backoff import FailureLog
from p2pmods.bounded_dict import BoundedDict
from p2pmods.fetch.outcome import FailureVerdict

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from p2pmods.fetch.outcome import FetchFailed

MAX_KEPT: Final = 50
MAX_FOUND: Final = 200  # successes that are remembered to recognise wrong guesses, see `Failures.recent`
NEEDED: Final = (".mod", ".zip")  # go never asks for these as a guess, …
RECORD: Final = "sumdb "  # … nor for records of the checksum database


@dataclass(frozen=True, slots=True)
class Failure:
    """One request that failed. `at` is Unix time in seconds; `tried` pairs each source with its reason."""

    at: float
    name: str
    verdict: str
    hint: str
    tried: tuple[tuple[str, str], ...]
    advice: str = ""

    def to_json(self) -> dict[str, Any]:
        return {
            "at": self.at,
            "name": self.name,
            "verdict": self.verdict,
            "hint": self.hint,
            "tried": [list(pair) for pair in self.tried],
            "advice": self.advice,
        }


class Failures:
    """A short memory of failures, newest last."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._kept: deque[Failure] = deque(maxlen=MAX_KEPT)
        self._found: BoundedDict[str, None] = BoundedDict(MAX_FOUND)
        self._log = FailureLog("failed to serve a request")
        self.totals = {FailureVerdict.UNAVAILABLE: 0, FailureVerdict.REFUSED: 0}

    def count(self, failed: FetchFailed) -> None:
        """Count and log an error response. "Not found" is ignored, because `go` probes for modules all the time."""
        if failed.verdict in self.totals:
            self.totals[failed.verdict] += 1
            self._log.failed(failed.hint or "; ".join(map(str, failed.tried)), request=failed.name)

    def add(self, failed: FetchFailed) -> None:
        """Record a failure. Only the newest of each name is kept, as go repeats its requests."""
        tried = tuple((error.source, error.reason) for error in failed.tried)
        for old in [failure for failure in self._kept if failure.name == failed.name]:
            self._kept.remove(old)
        self._kept.append(
            Failure(self._clock(), failed.name, failed.verdict.value, failed.hint, tried, failed.advice)
        )

    def note_success(self, name: str) -> None:
        """The request of that name succeeded: forget its failure."""
        if not (name.endswith(NEEDED) or name.startswith(RECORD)):
            self._found[name] = None
        if self._kept:
            for old in [failure for failure in self._kept if failure.name == name]:
                self._kept.remove(old)

    def recent(self) -> tuple[Failure, ...]:
        """The failures without wrong guesses: to find a package's module go asks for every prefix of its path."""
        if not self._kept:
            return ()
        found = set(map(split_name, self._found))
        above = {guess for split in found for guess in shorter_names(*split)}

        def is_guess(failure: Failure) -> bool:
            if failure.name.endswith(NEEDED) or failure.name.startswith(RECORD):
                return False
            split = split_name(failure.name)
            is_below = failure.verdict == FailureVerdict.NOT_FOUND.value and not found.isdisjoint(
                shorter_names(*split)
            )
            return split in above or is_below

        return tuple(failure for failure in self._kept if not is_guess(failure))


def split_name(name: str) -> tuple[str, str]:
    """Split the name of a file, list or query into the module path and the rest."""
    path, _, wanted = name.partition("@")
    return path.removesuffix("/"), wanted


def shorter_names(path: str, wanted: str) -> Iterator[tuple[str, str]]:
    """The same request for every shorter prefix of the path."""
    while "/" in path:
        path = path.rpartition("/")[0]
        yield path, wanted
