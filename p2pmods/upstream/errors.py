"""Errors of upstreams, and which one to report when all steps of the upstream list fail, as go's TryProxies does."""

from __future__ import annotations

from dataclasses import dataclass

from p2pmods.errors import NotFound, Refused, SourceError, Unavailable


@dataclass(frozen=True, slots=True)
class Attempt:
    """A failed step of the upstream list: its name (without credentials), the reason, and the HTTP status if any."""

    source: str
    reason: str
    status: int | None = None


class UpstreamFailed(SourceError):
    """An upstream, or every step of the upstream list, failed. `attempts` names each one tried, in order."""

    def __init__(
        self,
        source: str,
        reason: str,
        *,
        status: int | None = None,
        attempts: tuple[Attempt, ...] = (),
        advice: str = "",
    ) -> None:
        super().__init__(source, reason, advice=advice)
        self.attempts = attempts or (Attempt(source, reason, status),)


class UpstreamNotFound(UpstreamFailed, NotFound):
    """The file does not exist there (404, 410), or the step is `off`."""


class UpstreamRefused(UpstreamFailed, Refused):
    """The upstream refuses (401, 403, 451), or our own rules forbid the request."""


class RedirectRefused(UpstreamRefused):
    """The proxy answered with a redirect, and its target refused the request."""


class MalwareNotice(UpstreamRefused):
    """A 403 whose body says that the module is malicious. `PolicyClient` decides whether that is a verdict."""


class PolicyRefusal(UpstreamRefused):
    """The upstream refuses this module version on purpose, so it must not come from peers either."""


class MalwareRefusal(PolicyRefusal):
    """The upstream has withdrawn this module version as malware."""


class UpstreamUnavailable(UpstreamFailed, Unavailable):
    """The upstream cannot answer now, or its answer made no sense."""


class Unreachable(UpstreamUnavailable):
    """The upstream itself did not answer: no DNS name, no connection, no answer, or a captive portal's page."""


class Silent(Unreachable):
    """Nobody has answered so far, and others can be asked. If they cannot help, ask again without haste."""


class CaptivePortal(Unreachable):
    """A web page came instead of a file: probably a login page that answers for every host until the user logs in."""


class ProxiesLackIt(Unreachable):
    """Every proxy said "not found", and the next step, version control, is out of reach.

    go reports that as "not found": without a repository for its path, a module does not exist.
    """


class StepFailures:
    """Collects the failures of the steps tried so far, and picks the one to report, as go's TryProxies does.

    That is the error of version control, else the last proxy error other than "not found", else the last "not found".
    """

    _NOT_FOUND, _PROXY, _DIRECT = range(3)

    def __init__(self) -> None:
        self._attempts: tuple[Attempt, ...] = ()
        self._best: UpstreamFailed | None = None
        self._rank = self._NOT_FOUND
        self._proxies_lack_it = False

    def add(self, error: UpstreamFailed, *, direct: bool) -> None:
        """Add one step's failure; `direct` when the step was version control."""
        self._attempts += error.attempts
        not_found = isinstance(error, NotFound)
        if direct:
            self._proxies_lack_it = self._best is not None and self._rank == self._NOT_FOUND
            self._best, self._rank = error, self._DIRECT
        elif self._rank <= self._PROXY and not not_found:
            self._best, self._rank = error, self._PROXY
        elif self._rank == self._NOT_FOUND:
            self._best = error

    def error(self) -> UpstreamFailed:
        """The failure to raise, with all attempts."""
        best = self._best
        if best is None:
            return UpstreamNotFound("upstream", "the upstream list is empty")
        if self._proxies_lack_it and isinstance(best, Unreachable):
            reason = f"not found on any proxy, and its repository is unreachable: {best.reason}"
            return ProxiesLackIt(best.source, reason, attempts=self._attempts)
        return type(best)(best.source, best.reason, attempts=self._attempts, advice=best.advice)
