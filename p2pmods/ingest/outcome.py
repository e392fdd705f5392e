"""The result of a fetch: a file and where it was found, or each source that was tried and why it failed."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Final

from p2pmods.errors import NotFound, P2pmodsError, Refused, SourceError, Unavailable, printable
from p2pmods.hints import hint as command_hint
from p2pmods.upstream.errors import ProxiesLackIt

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.gomod.module import FileKey
    from p2pmods.trust.evidence import SourceKind

MAX_ERROR_LINES: Final = 8  # cmd/go/internal/web: go prints at most this many lines of a text/plain error …
MAX_ERROR_BYTES: Final = 640  # … and about this many bytes of them
MAX_NAME: Final = 240  # bytes of these for the name, and as many for the hint
MIN_REASON: Final = 40  # bytes for each source's reason, at least
CACHED_ONLY_MISS: Final = "not cached, and the request is for cached files only"


@dataclass(frozen=True, slots=True)
class Served:
    """A file to answer with: `body` has a small file, `open` returns a new descriptor of a large one.

    `source` is where *this request's* bytes were found, and `giver` the peer that gave them; `sha256` is hex; `h1` is
    None for an `.info`. A synthesised `.info` is not `lasting`: the next request may find the real one.
    """

    key: FileKey
    source: SourceKind
    size: int
    sha256: str
    h1: str | None
    proven: bool
    lasting: bool
    body: bytes | None
    open: Callable[[], int] | None
    giver: str = ""


class FailureVerdict(StrEnum):
    """How a request failed, in the terms that the go command tells apart by status."""

    NOT_FOUND = "not found"
    REFUSED = "refused"
    UNAVAILABLE = "temporarily unavailable"


class FetchFailed(P2pmodsError):
    """No source delivered `name`. `tried` holds each source's error, in the order they were asked.

    `hint` is a reason that says more than theirs, `advice` what the user can do. It is an imperative without
    the `hint: ` prefix, and defaults to the advice of a source.
    """

    def __init__(
        self, name: str, verdict: FailureVerdict, tried: Sequence[SourceError], hint: str = "", advice: str = ""
    ) -> None:
        super().__init__(f"{name}: {verdict.value}")
        self.name = name
        self.verdict = verdict
        self.tried = tuple(tried)
        self.hint = hint
        self.advice = advice or next((error.advice for error in self.tried if error.advice), "")

    @property
    def reasons(self) -> list[SourceError]:
        """The sources' errors, without those that `hint` repeats."""
        return [error for error in self.tried if error.reason != self.hint]

    def text(self) -> str:
        """The answer's body: the verdict, then one line for each source, as much as go prints.

        A `hint:` line comes last, if there is room for it beside all reasons.
        """
        name = printable(self.name.encode("ascii", "backslashreplace"), MAX_NAME)
        lines = [f"p2pmods: {name}: {self.verdict.value}"]
        if self.hint:
            lines.append(printable(self.hint, MAX_NAME))
        room = MAX_ERROR_BYTES - sum(len(line.encode()) + 1 for line in lines)
        reasons = [printable(f"{error.source}: {error.reason}", MAX_ERROR_BYTES) for error in self.reasons]
        advice = self.advice or self._default_advice()
        last = printable(f"hint: {advice}", MAX_ERROR_BYTES)
        needed = sum(len(line.encode()) + 1 for line in (*reasons, last))
        if advice and needed <= room and len(lines) + len(reasons) < MAX_ERROR_LINES:
            return "\n".join([*lines, *reasons, last]) + "\n"
        sources = self.reasons[: min(MAX_ERROR_LINES - len(lines), max(1, room // MIN_REASON))]
        for error in sources:
            each = max(MIN_REASON, room // len(sources)) - 1
            lines.append(printable(f"{error.source}: {error.reason}", each))
        return "\n".join(lines) + "\n"

    def _default_advice(self) -> str:
        if self.verdict is not FailureVerdict.UNAVAILABLE or any(
            one.reason == CACHED_ONLY_MISS for one in self.tried
        ):
            return ""
        return f"try again, or run `{command_hint('doctor')}` to diagnose the problem"


def verdict_of(errors: Sequence[SourceError]) -> FailureVerdict:
    """The verdict is that of the last source asked.

    ProxiesLackIt counts as "not found" for go, although peers may still be asked.
    """
    last = errors[-1] if errors else None
    match last:
        case NotFound() | ProxiesLackIt() | None:
            return FailureVerdict.NOT_FOUND
        case Refused():
            return FailureVerdict.REFUSED
        case Unavailable() | SourceError():
            return FailureVerdict.UNAVAILABLE
