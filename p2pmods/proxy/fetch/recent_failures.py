"""Remembers the most recent failed requests, and the version queries that got an old answer, for `p2pmods status`.

If GOPROXY contains a `|`, `go` prints only the last proxy's error, so the user may never see this node's. A failure
is forgotten when the same request succeeds. The requests of guests are left out, because `share` reports those.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from p2pmods.base.concurrency.backoff import FailureLog
from p2pmods.base.concurrency.request_context import is_for_guest
from p2pmods.base.errors import FailureVerdict
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.base.util.host_text import without_secrets
from p2pmods.proxy.fetch.probe_failure_filter import enclosing_infos, find_probes, may_be_probe
from p2pmods.proxy.fetch.query_keys import request_name

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from p2pmods.base.reports.sessions import OldAnswerReport
    from p2pmods.base.reports.status import FailureReport
    from p2pmods.proxy.fetch.old_answers import OldAnswer
    from p2pmods.proxy.ingest.fetch_result import FetchFailed

# The maximum number of failures to remember.
MAX_FAILURES: Final = 50
# The maximum number of successes to remember. `RecentFailures.recent` needs them to recognize probes.
MAX_SUCCESSES: Final = 200
# The maximum number of old answers to remember. `go get -u` can get one for every module of a large project.
MAX_OLD_ANSWERS: Final = 2000


@dataclass(frozen=True, slots=True)
class Failure:
    """One request that failed. `at` is Unix time in seconds; `tried` pairs each source with its reason."""

    at: float
    name: str
    verdict: str
    hint: str
    tried: tuple[tuple[str, str], ...]
    advice: str = ""
    policy: str = ""  # see `FetchFailed.policy`
    targets: Collection[str] = ()  # the import paths on the command line of the `go` command, if known
    is_package: bool = False  # whether the path is a directory in a cached module

    def to_json(self) -> FailureReport:
        return {
            "at": self.at,
            "name": self.name,
            "verdict": self.verdict,
            "hint": self.hint,
            "tried": [list(pair) for pair in self.tried],
            "advice": self.advice,
            "policy": self.policy,
        }


class RecentFailures:
    """The most recent failed requests, newest last, and the total counts for metrics."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._failures: deque[Failure] = deque(maxlen=MAX_FAILURES)
        self._successes: BoundedDict[str, None] = BoundedDict(MAX_SUCCESSES)
        self.old_answers: BoundedDict[str, OldAnswerReport] = BoundedDict(MAX_OLD_ANSWERS)
        self._log = FailureLog("failed to serve a request")
        self.totals = {FailureVerdict.UNAVAILABLE: 0, FailureVerdict.REFUSED: 0}

    def count(self, failed: FetchFailed) -> None:
        """Count and log an error response. "Not found" is ignored, because `go` probes for modules all the time."""
        if failed.verdict in self.totals and not is_for_guest():
            self.totals[failed.verdict] += 1
            self._log.failed(failed.summary or "; ".join(map(str, failed.tried)), request=failed.name)

    def add(self, failed: FetchFailed) -> None:
        """Record a failure. Only the newest for each name is kept, because `go` repeats its requests."""
        if is_for_guest():
            return
        tried = tuple((error.source, error.reason) for error in failed.tried)
        for old in [failure for failure in self._failures if failure.name == failed.name]:
            self._failures.remove(old)
        self._failures.append(
            Failure(
                self._clock(), failed.name, failed.verdict.value, failed.summary, tried, failed.advice, failed.policy
            )
        )

    def annotate(self, name: str, targets: Collection[str], *, is_package: bool) -> None:
        """Add what is known about the failed request `name`. See the fields of `Failure`."""
        for index, failure in enumerate(tuple(self._failures)):
            if failure.name == name:
                self._failures[index] = replace(failure, targets=targets, is_package=is_package)

    def record_success(self, name: str) -> None:
        """Record that the request `name` succeeded, and forget its earlier failure."""
        if may_be_probe(name):
            self._successes[name] = None
        if self._failures:
            for old in [failure for failure in self._failures if failure.name == name]:
                self._failures.remove(old)

    def record_old_answer(self, old: OldAnswer) -> OldAnswerReport:
        """Record that a query was answered from the cache, and return that record."""
        name = request_name(old.path, old.query_key)
        reason = without_secrets(str(old.cause))  # A proxy may quote them too.
        self.old_answers[name] = {"at": self._clock(), "name": name, "version": old.version, "reason": reason}
        return self.old_answers[name]

    def forget_old_answer(self, name: str) -> None:
        """Record that a client has received the upstream's answer to a query."""
        self.old_answers.pop(name, None)

    def recent(self, is_cached: Callable[[str], bool]) -> tuple[Failure, ...]:
        """Return the failures, leaving out prefix probes and files that have been cached since."""
        by_name = {failure.name: failure for failure in self._failures}
        causes = {name: failure.hint or failure.verdict for name, failure in by_name.items()}
        probes = find_probes(causes, self._successes, lambda name: by_name[name].targets)

        def is_in_cached_module(failure: Failure) -> bool:
            """Return whether the path is a package in a cached module, which `go` may have found by itself."""
            is_not_found = causes[failure.name] == FailureVerdict.NOT_FOUND
            return failure.is_package or (is_not_found and any(map(is_cached, enclosing_infos(failure.name))))

        return tuple(
            failure
            for name, failure in by_name.items()
            if not (name in probes or is_cached(name) or is_in_cached_module(failure))
        )
