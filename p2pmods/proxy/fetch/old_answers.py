"""The rules for old answers: what a command that asks for `@latest`, a branch or `-u` gets if the upstream fails.

An old answer keeps a team working through an outage. But if a healthy host has said no, the user has something to
fix, and an old answer would hide that behind outdated code.

| The host                                 | The command                                              |
| ---------------------------------------- | -------------------------------------------------------- |
| is silent or failing                     | gets the old answer                                      |
| no longer has the repository             | gets the old answer                                      |
| refuses a user who never had access      | gets the old answer                                      |
| refuses a user whose login used to work  | fails with the cause, unless the version was published   |
| is up, but that user's settings broke    | fails with the cause, unless the version was published   |
| has rejected a login that `go` will try  | is left to `go`, unless the version was published        |
| has no such branch                       | fails with the host's message                            |

An old answer never lowers a requirement, and never selects a tag that the host has dropped. A request that cannot
change which version a command gets is not subject to these rules, so an exact version works if there is a copy.

A refusal in unknown words looks like a failing host. So `run` and `status` show every old answer with its cause.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import TYPE_CHECKING

from p2pmods.base.errors import FailureVerdict, NotFound
from p2pmods.base.suggested_commands import suggest
from p2pmods.go.gomod.version_query import is_list_query, may_move
from p2pmods.proxy.fetch.query_keys import LATEST, LIST, query_of, request_name
from p2pmods.proxy.ingest.fetch_result import FetchFailed, failure_verdict
from p2pmods.sources.upstream.errors import (
    AccessDenied,
    BrokenSettings,
    InvalidRevision,
    LeftToGo,
    LoginRejected,
    UnknownHost,
    Unreachable,
    UpstreamFailed,
)

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.base.errors import SourceError
    from p2pmods.go.gocmd.upgrades import Upgrades


class PastAccess(Enum):
    """What a host that now refuses this user has served to them before."""

    NOTHING = auto()
    SIBLING = auto()  # another module that takes the same login
    MODULE = auto()


class AccessLost(FetchFailed):
    """A login no longer works. This must not become a 404, which `go get -u` would silently ignore."""


@dataclass(frozen=True, slots=True)
class OldAnswer:
    """Describes a response that came from the cache, because the upstream failed with `cause`."""

    path: str
    query_key: str
    cause: SourceError
    version: str  # the result of a query, or the newest version in a list
    highest_known: str  # the highest version of the module on this machine, including pseudo-versions
    is_dropped: bool = False  # the upstream's last list no longer had `version`
    # These two are looked up only after AccessDenied, LeftToGo or NotFound.
    past_access: PastAccess = PastAccess.NOTHING
    is_published: bool = False  # `version` was published or imported, so the upstream may never have had it

    @property
    def branch(self) -> str | None:
        """The query, or None if the client has asked for the newest version."""
        return None if self.query_key in (LIST, LATEST) else query_of(self.query_key)

    @property
    def has_no_origin(self) -> bool:
        """Whether no host can have a newer version: the upstream is `off`, or the module is only published."""
        if self.cause.source == "off":
            return True
        return isinstance(self.cause, NotFound) and self.is_published and self.past_access is not PastAccess.MODULE


def objection_to(old: OldAnswer, upgrades: Upgrades | None, *, is_complete: bool = True) -> FetchFailed | None:
    """Return the failure that the client gets instead of the old answer, or None if it may have that answer.

    `upgrades` is None if the client's go.mod is unknown. `is_complete` is false if the version's zip is known to be
    unavailable. This function has no effects.
    """
    name = request_name(old.path, old.query_key)
    tried = [old.cause]
    if isinstance(old.cause, InvalidRevision) and old.branch is not None:
        return FetchFailed(name, FailureVerdict.NOT_FOUND, tried)
    if isinstance(old.cause, LeftToGo) and not old.is_published:  # The login may work again.
        return FetchFailed(name, FailureVerdict.UNAVAILABLE, tried)
    if _has_lost_access(old) and not old.is_published:
        if isinstance(old.cause, BrokenSettings):
            return FetchFailed(name, FailureVerdict.REFUSED, tried)
        newest = old.version if old.branch is None else old.highest_known
        summary = f"your login no longer works (the newest known version is {newest})"
        advice = "renew your login so that it needs no prompt, or request an exact version"
        return AccessLost(name, FailureVerdict.REFUSED, tried, summary, advice)
    if old.is_dropped:
        summary = f"the last known answer is {old.version}, whose tag has been deleted"
        return FetchFailed(name, failure_verdict(tried), tried, summary)
    if upgrades is not None and upgrades.is_optional(old.path) and _skips_upgrade(old.cause, is_complete):
        return FetchFailed(name, FailureVerdict.NOT_FOUND, tried)
    if higher := _lowered_version(old, upgrades):
        summary = f"the last known answer would be a downgrade from {higher}"
        advice = f"try again later, or request the version {old.version}"
        return FetchFailed(name, FailureVerdict.UNAVAILABLE, tried, summary, advice)
    return None


def is_unresolved_branch(query_key: str, failure: FetchFailed) -> bool:
    """Return whether a request for a branch has failed because the host is down, and there is no old answer."""
    is_branch = query_key not in (LIST, LATEST) and may_move(query_key) and not is_list_query(query_key)
    return is_branch and failure.verdict is FailureVerdict.UNAVAILABLE and not failure.policy


def with_newest_version(failure: FetchFailed, path: str, available: Sequence[str]) -> FetchFailed:
    """Return the failure for a branch, with the advice to request the last of the sorted `available` versions."""
    if not available:
        return failure
    summary = failure.summary or "only the Git host can resolve this branch"
    advice = (
        f"request the newest available version instead, as in `{suggest(f'run -- go get {path}@{available[-1]}')}`"
    )
    return FetchFailed(failure.name, failure.verdict, failure.tried, summary, advice)


def _has_lost_access(old: OldAnswer) -> bool:
    """A host that accepts the login may grant it only some repositories, so a sibling then proves nothing."""
    if isinstance(old.cause, LoginRejected):
        return old.past_access is not PastAccess.NOTHING
    return isinstance(old.cause, AccessDenied) and old.past_access is PastAccess.MODULE


def _skips_upgrade(cause: SourceError, is_complete: bool) -> bool:
    """Return whether `go get -u` should keep the module's version, as it does if it cannot find the repository.

    If the repository may not exist at all, the team's versions take its place, provided that they are complete.
    """
    if not isinstance(cause, UpstreamFailed) or not cause.is_skippable:
        return False
    is_host_down = isinstance(cause, Unreachable) and not isinstance(cause, UnknownHost)
    return is_host_down or not is_complete


def _lowered_version(old: OldAnswer, upgrades: Upgrades | None) -> str | None:
    """Return the requirement that the answer could lower in the client's go.mod, or None.

    If that file is unknown, any version on this machine may be the required one.
    """
    if upgrades is not None:
        return upgrades.lowered_by(old.path, old.branch, old.version)
    return None if old.branch is None or old.highest_known == old.version else old.highest_known
