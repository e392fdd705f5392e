"""Every error that crosses a package border, each with the fields that its reader needs.

An error's `str()` is `what failed: cause`. A UserError may add a line that starts with `hint: `. External text (an
upstream's response, a name in a zip) goes through `printable` before it gets into a message.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from p2pmods.hints import hint
from p2pmods.util.redact import without_secrets

if TYPE_CHECKING:
    from collections.abc import Iterator

_LONGEST_URL: Final = 4096

# The reasons that a node reports when its user has turned off peer sharing. `doctor` compares against them.
MESH_OFF: Final = "`--no-mesh` or `mesh = false` is set"
SUMDB_OFF: Final = "the checksum database is off, so modules from peers cannot be verified"


def printable(text: str | bytes, limit: int = 200) -> str:
    """`text` with control characters escaped, without the secrets of URLs, and at most `limit` characters: safe for a
    terminal or a log."""
    if isinstance(text, bytes):
        text = text.decode("utf-8", "backslashreplace")
    cut = without_secrets(text[: limit + _LONGEST_URL])[: limit + 1]
    escaped = (c if c.isprintable() else c.encode("unicode_escape").decode("ascii") for c in cut)
    out = cut if cut.isprintable() else "".join(escaped)
    return out if len(out) <= limit else out[: limit - 1] + "…"


def words(error: BaseException) -> str:
    """What an exception says, for a person. Many of Python's say nothing, and the name of a class is no reason."""
    text = (error.strerror if isinstance(error, OSError) else None) or str(error)
    if not text or text.startswith(type(error).__name__):
        text = "timed out" if isinstance(error, TimeoutError) else "unknown error"
    return printable(text)


def leaves(error: BaseException) -> Iterator[BaseException]:
    """All exceptions in a group and its nested groups; for any other exception, itself."""
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from leaves(inner)
    else:
        yield error


class P2pmodsError(Exception):
    """The base of all errors of this package."""


class UserError(P2pmodsError):
    """An error that the user can fix. It is printed on stderr, and the exit status is `exit_code`."""

    exit_code = 1


class UsageError(UserError):
    """A wrong flag, setting or argument: exit status 2."""

    exit_code = 2


class InvalidPath(P2pmodsError):
    """A module path, import path or file path that Go would refuse."""

    def __init__(self, path: str, reason: str) -> None:
        super().__init__(f"malformed path {printable(path)!r}: {reason}")
        self.path = path
        self.reason = reason


class InvalidVersion(P2pmodsError):
    """A version that is not canonical, or does not fit its module path. `path` is "" where none was given."""

    def __init__(self, path: str, version: str, reason: str) -> None:
        name = f"{printable(path)}@{printable(version)}" if path else printable(version)
        super().__init__(f"{name}: invalid version: {reason}")
        self.path = path
        self.version = version
        self.reason = reason


class MalformedData(P2pmodsError):
    """Bytes that are not the `what` (go.sum, info, note, tile, …) they should be."""

    def __init__(self, what: str, reason: str) -> None:
        super().__init__(f"malformed {what}: {reason}")
        self.what = what
        self.reason = reason


class ZipRefused(P2pmodsError):
    """A module zip outside the strict profile that we and Go read alike."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"invalid module zip: {reason}")
        self.reason = reason


class ZipTooLarge(ZipRefused):
    """A module zip beyond a limit, of Go's or of ours: asking for it again changes nothing."""


class HashMismatch(P2pmodsError):
    """Bytes whose hash is not the one that `authority` states for them."""

    def __init__(self, name: str, want: str, got: str, authority: str) -> None:
        super().__init__(f"{name}: checksum mismatch: got {got}, but {authority} has {want}")
        self.name = name
        self.want = want
        self.got = got
        self.authority = authority


class SourceError(P2pmodsError):
    """A source did not deliver. `source` names it without credentials, `reason` says why in a few words.

    `advice` tells the user what to do, in the imperative. It is printed on a `hint:` line.
    """

    def __init__(self, source: str, reason: str, *, advice: str = "") -> None:
        super().__init__(f"{source}: {reason}")
        self.advice = advice
        self.source = source
        self.reason = reason


class NotFound(SourceError):
    """The source says that it does not exist (404, 410): the only answer after which go passes a `,`."""


class Refused(SourceError):
    """The source will not give it (401, 403, 451), or our own policy refuses the bytes."""


class Unavailable(SourceError):
    """The source cannot answer now: offline, a timeout, 429, 5xx, a broken or nonsensical answer."""


class SumdbError(P2pmodsError):
    """The checksum database did not prove something: absent, malformed or unverifiable answers. Not an attack."""


class SumdbSecurityError(SumdbError):
    """Two signed tree heads that cannot both be true: a fork or a rollback. The database is frozen."""

    def __init__(self, database: str, ours: bytes, theirs: bytes, reason: str) -> None:
        super().__init__(f"{database}: SECURITY ERROR: {reason}")
        self.database = database
        self.ours = ours
        self.theirs = theirs
        self.reason = reason


class StoreError(P2pmodsError):
    """The store cannot be used or a write failed (disk full, locked, damaged); says the cure."""


class StoreInUse(StoreError):
    """Another process has the data directory: a node that runs, starts or stops."""


class StoreChanged(StoreError):
    """A file in the store is no longer the one that was verified: ask the store for it again."""


class Poisoned(P2pmodsError):
    """Two authorities contradict each other about `module`: nothing of it is served until a person decides."""

    def __init__(self, module: str, reason: str) -> None:
        super().__init__(f"{module} is quarantined: {reason}")
        self.module = module
        self.reason = reason


class Withdrawn(Poisoned):
    """The upstream refuses `module`, so the node does not serve it either. `reason` quotes the upstream."""

    def __init__(self, module: str, reason: str, *, is_malware: bool) -> None:
        super().__init__(module, reason)
        self.is_malware = is_malware
        self.summary = f"the upstream has {'withdrawn' if is_malware else 'blocked'} {module}"
        self.summary += " as malware" if is_malware else ""

    def __str__(self) -> str:
        return f"{self.summary}: {self.reason}"


class Tombstoned(P2pmodsError):
    """The user removed `module` at Unix time `at` and did not ask for it since."""

    def __init__(self, module: str, at: float) -> None:
        day = datetime.fromtimestamp(at, UTC).date().isoformat()
        super().__init__(f"{module} was blocked with `p2pmods rm` on {day}")
        self.advice = f"unblock it with `{hint(f'get {module}')}`"
        self.module = module
        self.at = at


class WireError(P2pmodsError):
    """The other side of a link broke the protocol or fell silent; `reason` says how. The link ends."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class PeerError(P2pmodsError):
    """A peer did not do what it was asked: drop it, ask another. `node_id` is the peer, or the address dialled."""

    def __init__(self, node_id: str, reason: str) -> None:
        super().__init__(f"peer {printable(node_id, 60)}: {reason}")
        self.node_id = node_id
        self.reason = reason


class PeerNotReached(PeerError):
    """Neither of two nodes reaches the other: a third one found that out."""


class PeerSilent(PeerError):
    """An answer did not come, which is no lie."""


class PeerRefused(PeerError):
    """A peer is there and says no. `code` is a `wire.events.Code`, or from 64 on what the message defines."""

    def __init__(self, node_id: str, code: int, text: str) -> None:
        super().__init__(node_id, f"{text or 'refused'} ({code})")
        self.code = code
        self.text = text
