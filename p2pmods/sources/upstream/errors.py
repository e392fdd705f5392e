"""Upstream errors, and the rule for which one to report when every entry of the GOPROXY list has failed."""

from __future__ import annotations

from dataclasses import dataclass

from p2pmods.base.errors import NotFound, Refused, SourceError, Unavailable


@dataclass(frozen=True, slots=True)
class FailedAttempt:
    """A failed request to one upstream: its name (without credentials), the reason, and the HTTP status, if any."""

    source: str
    reason: str
    status: int | None = None


class UpstreamFailed(SourceError):
    """An upstream, or the whole GOPROXY list, failed. `attempts` lists the upstreams that were tried, in order.

    `is_skippable` is true for a failure of version control after which `go` alone would go on to look for a package
    in the parent directories of its path. Through a proxy, only a 404 lets it do that.
    """

    def __init__(
        self,
        source: str,
        reason: str,
        *,
        status: int | None = None,
        attempts: tuple[FailedAttempt, ...] = (),
        advice: str = "",
        is_skippable: bool = False,
    ) -> None:
        super().__init__(source, reason, advice=advice)
        self.is_skippable = is_skippable
        self.attempts = attempts or (FailedAttempt(source, reason, status),)


class UpstreamNotFound(UpstreamFailed, NotFound):
    """The upstream does not have the file (404 or 410), or the GOPROXY entry is `off`."""


class InvalidImportPath(UpstreamNotFound):
    """No repository can have this path, such as `github.com/OWNER`. `go` knows that without contacting the host."""


class InvalidRevision(UpstreamNotFound):
    """The repository exists, but it has no such branch, tag or commit, or that is not a version of the module."""


class WrongMajorVersion(InvalidRevision):
    """The tag exists, but the path lacks its major version suffix. `go` reports this before any "not found"."""


class UpstreamRefused(UpstreamFailed, Refused):
    """The upstream refused the request (401, 403 or 451), or this node's own rules forbid it."""


class AccessDenied(UpstreamRefused):
    """The host does not let this user read the module, although it may accept their login for others."""


class LoginRejected(AccessDenied):
    """The user's token or key is missing or was rejected, or logging in needs a prompt."""


class BrokenSettings(LoginRejected):
    """The host is up, but the command's own settings for Git, SSH or TLS keep it from logging in."""


class InvalidWebProxy(UpstreamRefused):
    """The variable that names the web proxy is not a usable URL."""


class RedirectRefused(UpstreamRefused):
    """The proxy responded with a redirect, and its target refused the request."""


class MalwareNotice(UpstreamRefused):
    """A 403 response whose body says that the module is malicious. `PolicyClient` decides whether to trust it."""


class PolicyRefusal(UpstreamRefused):
    """The upstream refuses this module version on purpose, so it must not come from peers either."""


class MalwareRefusal(PolicyRefusal):
    """The upstream has withdrawn this module version as malware."""


class UpstreamUnavailable(UpstreamFailed, Unavailable):
    """The upstream is temporarily unavailable, or its response was invalid."""


class Abandoned(UpstreamUnavailable):
    """No client is waiting for the request, and it has stalled or is sure to fail."""


class Postponed(UpstreamUnavailable):
    """No command needs the request, and the host has recently responded with 429 or the connection is metered."""


class LoginPaused(Postponed):
    """The login was rejected, and no command depends on the node to send it again; see `net/login_guard.py`."""


class LeftToGo(LoginPaused):
    """The login was rejected, and `go` sends it to the same proxy by itself if the node fails the request."""


class Withheld(UpstreamUnavailable):
    """The request was not sent, because its recipient must not see the module path. The host has not failed."""


class Unreachable(UpstreamUnavailable):
    """The upstream could not be reached: DNS or the connection failed, it timed out, or a captive portal answered."""


class Unresponsive(Unreachable):
    """The host has not responded so far. Try other sources, and if they fail, retry without `fail_fast`."""

    host = ""  # the key of its circuit breaker, if that is known

    def at(self, host: str) -> Unresponsive:
        """Set `host`, and return this error."""
        self.host = host
        return self


class RateLimited(Unresponsive):
    """The host will serve the request only after a long wait. That is no outage, but other sources go first."""


class UnknownHost(Unreachable):
    """`go` could not resolve the host in a module's path. A module that is only published needs no real host."""


class CaptivePortal(Unreachable):
    """The response was a web page instead of the file, probably the login page of a captive portal."""


class NotOnAnyProxy(Unreachable):
    """Every proxy responded "not found", and the next GOPROXY entry, version control, is unreachable.

    The `go` command reports this as "not found", because a module does not exist without a repository for its path.
    """


class StepFailures:
    """Collects the failures of the GOPROXY entries tried so far and picks one to report, like modfetch.TryProxies.

    It prefers the error from version control, then the last proxy error other than "not found", then the last "not
    found".
    """

    _NOT_FOUND, _PROXY, _DIRECT = range(3)

    def __init__(self) -> None:
        self._attempts: tuple[FailedAttempt, ...] = ()
        self._best: UpstreamFailed | None = None
        self._rank = self._NOT_FOUND
        self._is_on_no_proxy = False

    def add(self, error: UpstreamFailed, *, direct: bool) -> None:
        """Record the failure of one entry. `direct` is true if the entry was version control."""
        self._attempts += error.attempts
        not_found = isinstance(error, NotFound)
        if direct:
            self._is_on_no_proxy = self._best is not None and self._rank == self._NOT_FOUND
            self._best, self._rank = error, self._DIRECT
        elif self._rank <= self._PROXY and not not_found:
            self._best, self._rank = error, self._PROXY
        elif self._rank == self._NOT_FOUND:
            self._best = error

    def error(self) -> UpstreamFailed:
        """Return the error to raise, with all attempts attached."""
        best = self._best
        if best is None:
            return UpstreamNotFound("upstream", "the upstream list is empty")
        if self._is_on_no_proxy and isinstance(best, Unreachable):
            reason = f"not found on any proxy, and its repository is unreachable: {best.reason}"
            return NotOnAnyProxy(best.source, reason, attempts=self._attempts)
        return type(best)(
            best.source, best.reason, attempts=self._attempts, advice=best.advice, is_skippable=best.is_skippable
        )
