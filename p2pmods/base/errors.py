"""The exceptions that cross package boundaries, each with the fields that its handlers need.

An error's message has the form `what failed: cause`, and `problem_of` returns it with its hint and code. External
text, such as an upstream's response or a name in a zip, must go through `printable` before it is put in a message.
"""

from __future__ import annotations

import re
from enum import StrEnum
from typing import TYPE_CHECKING, Final, TypeVar

from p2pmods.base.problems import HINT, Problem
from p2pmods.base.util.redact import redact_urls

if TYPE_CHECKING:
    from collections.abc import Iterator

E = TypeVar("E", bound="P2pmodsError")

_MAX_URL_LENGTH: Final = 4096
_MAX_HINTS: Final = 8  # that are printed for one message

# The reasons that a node reports when its user has turned off peer sharing.
MESH_OFF: Final = "`--no-mesh` or `mesh = false` is set"
NO_SWARM: Final = "this node is in no team"
SUMDB_OFF: Final = "the checksum database is off, so modules from peers cannot be verified"


def printable(text: str | bytes, limit: int = 200) -> str:
    """Make `text` safe for a terminal or log.

    This escapes control characters, redacts secrets in URLs, and truncates the result to `limit` characters.
    """
    if isinstance(text, bytes):
        text = text.decode("utf-8", "backslashreplace")
    truncated = redact_urls(text[: limit + _MAX_URL_LENGTH])[: limit + 1]
    escaped = (c if c.isprintable() else c.encode("unicode_escape").decode("ascii") for c in truncated)
    out = truncated if truncated.isprintable() else "".join(escaped)
    return out if len(out) <= limit else out[: limit - 1] + "…"


def printable_problem(message: Problem | str | None, limit: int = 500) -> Problem:
    """Return `message` as a problem whose text and hints have each gone through `printable`."""
    problem = message if isinstance(message, Problem) else Problem.parse(message)
    hints = (printable(hint, limit) for hint in problem.hints[:_MAX_HINTS])
    return Problem(printable(problem.text, limit), "\n".join(hints), problem.code)


def last_problem(output: str) -> Problem:
    """Return the last message that a process has printed, with its hints, safe to print."""
    return printable_problem(re.split(f"(?!{HINT})\n", "\n".join(output.strip().splitlines()))[-1])


def describe_error(error: BaseException) -> str:
    """Return a description of `error` for the user.

    Many of Python's exceptions have an empty message, and a class name would explain nothing, so those get a generic
    description.
    """
    text = (error.strerror if isinstance(error, OSError) else None) or str(error)
    if not text or text.startswith(type(error).__name__):
        text = "timed out" if isinstance(error, TimeoutError) else "unknown error"
    return printable(text)


def leaf_exceptions(error: BaseException) -> Iterator[BaseException]:
    """Yield all exceptions in an exception group and its nested groups, or just `error` if it is not a group."""
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from leaf_exceptions(inner)
    else:
        yield error


def detached(error: E) -> E:
    """Return a copy of `error` to cache. The original's traceback and causes keep the whole request in memory."""
    copy = type(error).__new__(type(error), *error.args)
    vars(copy).update(vars(error))
    return copy


def problem_of(error: BaseException) -> Problem:
    """Return the text, hint and code of any exception. A message that quotes another error inherits its hint."""
    problem = Problem.parse(str(error), error.code if isinstance(error, UserError) else "")
    return problem._replace(hint=problem.hint or getattr(error, "advice", ""))


class P2pmodsError(Exception):
    """The base class of all p2pmods errors."""

    def __init__(self, text: str | Problem = "", *, hint: str = "") -> None:
        super().__init__(str(text if isinstance(text, Problem) else Problem(text, hint)))


class UserError(P2pmodsError):
    """An error that the user can fix. It is printed on stderr, and the exit status is `exit_code`."""

    exit_code = 1

    def __init__(self, text: str | Problem = "", *, hint: str = "", code: str = "") -> None:
        super().__init__(text, hint=hint)
        self.code = text.code if isinstance(text, Problem) else code


class BadRequest(P2pmodsError):
    """A request to the control API is invalid. The message says what is expected."""


class UsageError(UserError):
    """An invalid flag, setting or argument. The exit status is 2."""

    exit_code = 2


class InvalidPath(P2pmodsError):
    """A module path, import path or file path that Go would reject."""

    def __init__(self, path: str, reason: str) -> None:
        super().__init__(f"malformed path {printable(path)!r}: {reason}")
        self.path = path
        self.reason = reason


class InvalidVersion(P2pmodsError):
    """A version that is not canonical or does not match its module path. `path` is "" if none was given."""

    def __init__(self, path: str, version: str, reason: str) -> None:
        name = f"{printable(path)}@{printable(version)}" if path else printable(version)
        super().__init__(f"{name}: invalid version: {reason}")
        self.path = path
        self.version = version
        self.reason = reason


class MalformedData(P2pmodsError):
    """Data that is not valid for its format. `what` names the format, such as go.sum, info, note or tile."""

    def __init__(self, what: str, reason: str) -> None:
        super().__init__(f"malformed {what}: {reason}")
        self.reason = reason


class ZipRefused(P2pmodsError):
    """A module zip outside the strict subset of the format that p2pmods and Go are sure to read identically."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"invalid module zip: {reason}")
        self.reason = reason


class ZipInvalid(ZipRefused):
    """A complete zip whose entries are not allowed in a module. Retrying will not help."""


class ZipTooLarge(ZipInvalid):
    """A module zip that exceeds a limit of Go or of p2pmods."""


class HashMismatch(P2pmodsError):
    """Data whose hash differs from the one that `authority` has for it."""

    def __init__(self, name: str, want: str, got: str, authority: str) -> None:
        super().__init__(f"{name}: checksum mismatch: got {got}, but {authority} has {want}")
        self.name = name
        self.want = want
        self.got = got
        self.authority = authority


class FailureVerdict(StrEnum):
    """The three kinds of failure that the `go` command distinguishes by HTTP status."""

    NOT_FOUND = "not found"
    REFUSED = "refused"
    UNAVAILABLE = "temporarily unavailable"


class SourceError(P2pmodsError):
    """A source failed to provide a file.

    `source` names it, without credentials, and `reason` briefly says why. `advice` tells the user what to do, in the
    imperative, and is printed on a `hint:` line.
    """

    def __init__(self, source: str, reason: str, *, advice: str = "") -> None:
        super().__init__(f"{source}: {reason}")
        self.advice = advice
        self.source = source
        self.reason = reason


class NotFound(SourceError):
    """The source says that the file does not exist (404 or 410).

    This is the only response after which the `go` command moves past a comma in GOPROXY.
    """


class Refused(SourceError):
    """The source denies access (401, 403 or 451), or the node's own policy rejects the file."""


class Unavailable(SourceError):
    """The source cannot respond now: it is offline, timed out, returned 429 or 5xx, or sent an invalid response."""


class SumdbError(P2pmodsError):
    """A checksum database response was missing, malformed or unverifiable. This does not indicate an attack."""


class SumdbSecurityError(SumdbError):
    """Two signed tree heads are inconsistent, which means a fork or rollback. The database is then frozen.

    `ours` is the signed note of the head that this node already had, and `theirs` that of the conflicting one.
    """

    def __init__(self, database: str, ours: bytes, theirs: bytes, reason: str) -> None:
        super().__init__(f"{database}: SECURITY ERROR: {reason}")
        self.database = database
        self.ours = ours
        self.theirs = theirs
        self.reason = reason


class StoreError(P2pmodsError):
    """The store is unusable or a write failed, for example because the disk is full or the index is locked."""


class StoreInUse(StoreError):
    """Another process has locked the data directory: a node that is running, starting or stopping."""


class StoreChanged(StoreError):
    """A stored file has changed since it was verified. The caller should get it from the store again."""


class WireError(P2pmodsError):
    """The other end of a link violated the protocol or timed out, as `reason` describes. The link is closed."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class PeerError(P2pmodsError):
    """A request to a peer failed, so the caller should try another.

    `node_id` is the peer or the dialed address, or "" if the failure concerns no peer in particular.
    """

    def __init__(self, node_id: str, reason: str) -> None:
        super().__init__(f"peer {printable(node_id, 60)}: {reason}" if node_id else reason)
        self.node_id = node_id
        self.reason = reason


class PeerNotReached(PeerError):
    """A third node has found that neither this node nor the peer can connect to the other."""


class PeerTimeout(PeerError):
    """A peer did not respond in time. This is no sign that it is malicious."""


class PeerRefused(PeerError):
    """A peer responded with a refusal. `code` is a `wire.events.Code`, or from 64 up, specific to the message."""

    def __init__(self, node_id: str, code: int, text: str) -> None:
        super().__init__(node_id, f"{text or 'refused'} ({code})")
        self.code = code
        self.text = text
