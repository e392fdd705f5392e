"""The last failed requests, for `status`. With a `|` in GOPROXY go prints only the last proxy's error, not ours.

A request that succeeds later is removed.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final

from p2pmods.concurrency.backoff import FailureLog
from p2pmods.fetch.prefix_probes import enclosing_infos, find_probes, may_be_probe
from p2pmods.ingest.outcome import FailureVerdict
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from p2pmods.ingest.outcome import FetchFailed

MAX_KEPT: Final = 50
MAX_FOUND: Final = 200  # successes that are remembered to recognize probes, see `Failures.recent`


@dataclass(frozen=True, slots=True)
class Failure:
    """One request that failed. `at` is Unix time in seconds; `tried` pairs each source with its reason."""

    at: float
    name: str
    verdict: str
    hint: str
    tried: tuple[tuple[str, str], ...]
    advice: str = ""
    targets: Collection[str] = ()  # the import paths on the command line of the `go` command, if known
    is_package: bool = False  # whether the path is a directory in a cached module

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

    def annotate(self, name: str, targets: Collection[str], *, is_package: bool) -> None:
        """Add what is known about the failed request `name`. See the fields of `Failure`."""
        for index, failure in enumerate(tuple(self._kept)):
            if failure.name == name:
                self._kept[index] = replace(failure, targets=targets, is_package=is_package)

    def note_success(self, name: str) -> None:
        """The request of that name succeeded: forget its failure."""
        if may_be_probe(name):
            self._found[name] = None
        if self._kept:
            for old in [failure for failure in self._kept if failure.name == name]:
                self._kept.remove(old)

    def recent(self, is_cached: Callable[[str], bool]) -> tuple[Failure, ...]:
        """Return the failures, without mere probes and without the files that are cached by now."""
        kept = {one.name: one for one in self._kept}
        causes = {name: one.hint or one.verdict for name, one in kept.items()}
        probes = find_probes(causes, self._found, lambda name: kept[name].targets)

        def is_in_cached_module(one: Failure) -> bool:
            """`go` may find the package's module in its own cache, without a request to this node."""
            is_not_found = causes[one.name] == FailureVerdict.NOT_FOUND
            return one.is_package or (is_not_found and any(map(is_cached, enclosing_infos(one.name))))

        return tuple(
            one for name, one in kept.items() if not (name in probes or is_cached(name) or is_in_cached_module(one))
        )
