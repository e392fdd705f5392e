"""Remembers which modules the upstream has recently failed to deliver, for the statistics only.

The circuit breakers know only whether a host responds. This also covers a proxy that responds with 502, and a Git
host that has lost a repository. It does no I/O, and its times may come from any monotonic clock.
"""

from __future__ import annotations

import math
from typing import Final

from p2pmods.base.errors import NotFound, Unavailable
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.sources.upstream.errors import (
    Abandoned,
    InvalidImportPath,
    InvalidRevision,
    Postponed,
    UpstreamFailed,
    Withheld,
)

MAX_REMEMBERED: Final = 1024  # modules, and sources
SUSPICION_TTL: Final = 4 * 3600.0  # seconds after a failure for which it may still last
_NO_EVIDENCE: Final = (Abandoned, Postponed, Withheld, InvalidImportPath)


class FailureHistory:
    """The latest results of upstream requests. `proxy` is a module's first proxy, or None for version control."""

    def __init__(self) -> None:
        self._module_failed_at: BoundedDict[str, float] = BoundedDict(MAX_REMEMBERED)
        self._module_missing_at: BoundedDict[str, float] = BoundedDict(MAX_REMEMBERED)
        self._source_failed_at: BoundedDict[str, float] = BoundedDict(MAX_REMEMBERED)
        self._source_answered_at: BoundedDict[str, float] = BoundedDict(MAX_REMEMBERED)
        self._source_asked_at: BoundedDict[str, float] = BoundedDict(MAX_REMEMBERED)

    def record_answer(self, proxy: str | None, path: str, *, now: float) -> None:
        """Record that the source of module `path` works."""
        self._module_failed_at.pop(path, None)
        self._module_missing_at.pop(path, None)
        self._source_failed_at.pop(_source(proxy, path), None)
        self._source_answered_at[_source(proxy, path)] = now
        self._source_asked_at[_source(proxy, path)] = now

    def record_error(
        self, proxy: str | None, path: str, error: UpstreamFailed, *, started: float, now: float
    ) -> None:
        """Record the error of a request for module `path`, by a command that began at `started`."""
        source = _source(proxy, path)
        if isinstance(error, _NO_EVIDENCE):
            return
        if _is_ordinary_answer(proxy, error):
            self.record_answer(proxy, path, now=now)
            return
        self._module_failed_at[path] = now
        self._source_asked_at[source] = now
        if isinstance(error, NotFound):
            self._module_missing_at[path] = now
        elif not isinstance(error, Unavailable):
            self._module_missing_at.pop(path, None)
            self._source_failed_at.pop(source, None)
        elif self._source_answered_at.get(source, -math.inf) < started:  # Otherwise it is probably a prefix probe.
            self._source_failed_at[source] = now

    def has_failed(self, path: str, *, since: float) -> bool:
        """Return whether the latest request for module `path` has failed, at `since` or later."""
        return self._module_failed_at.get(path, -math.inf) >= since

    def has_asked_host(self, path: str, *, since: float) -> bool:
        """Return whether a request to the Git host of module `path` has had any result, at `since` or later."""
        return self._source_asked_at.get(_source(None, path), -math.inf) >= since

    def is_suspect(self, proxy: str | None, path: str, *, now: float) -> bool:
        """Return whether a recent failure may still affect module `path`, so that it is worth a request to find out.

        A refusal never is, because a host may lock an account after repeated bad logins.
        """
        of_module = self._module_missing_at.get(path, -math.inf)
        of_source = self._source_failed_at.get(_source(proxy, path), -math.inf)
        return now - max(of_module, of_source) < SUSPICION_TTL


def _source(proxy: str | None, path: str) -> str:
    return proxy or path.partition("/")[0]


def _is_ordinary_answer(proxy: str | None, error: UpstreamFailed) -> bool:
    """Return whether a source that can deliver the module may respond with `error`."""
    if proxy is None:
        return isinstance(error, InvalidRevision)
    return not isinstance(error, Unavailable) or error.attempts[0].status in (404, 410)
