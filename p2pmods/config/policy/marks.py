"""Marks: the reasons why a module version may not be used, and the words in which every route reports them."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import P2pmodsError
from p2pmods.base.suggested_commands import suggest
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.config.policy.rules import Rules


class MarkState(StrEnum):
    """The reason why a module version is not served. If several apply, the first one is reported."""

    POISONED = "poisoned"  # The checksum database lists two hashes for it.
    MALWARE = "malware"  # The upstream has withdrawn it as malicious.
    BLOCKED = "blocked"  # The upstream's policy refuses its zip.
    DENIED = "denied"  # The node's own rules refuse its zip. This mark is derived from them, and is never saved.
    REMOVED = "removed"  # The user removed it.

    @property
    def kinds(self) -> tuple[FileKind, ...]:
        """The kinds of files that are not served. A module graph may still need the go.mod of a blocked version."""
        return (FileKind.ZIP,) if self in (MarkState.BLOCKED, MarkState.DENIED) else tuple(FileKind)

    def summary(self, subject: object, at: float = 0.0) -> str:
        """Say what happened to `subject`, which is usually a version, at the Unix time `at`."""
        match self:
            case MarkState.POISONED:
                return f"{subject} is quarantined"
            case MarkState.MALWARE:
                return f"the upstream has withdrawn {subject} as malware"
            case MarkState.BLOCKED:
                return f"the upstream has blocked {subject}"
            case MarkState.DENIED:
                return f"{subject} is denied"
            case MarkState.REMOVED:
                return f"{subject} was blocked with `p2pmods rm` on {datetime.fromtimestamp(at, UTC).date()}"


UPSTREAM_STATES: Final = (MarkState.MALWARE, MarkState.BLOCKED)
# Version lists and queries leave these versions out. The other marks may be mistakes, which a download must reveal.
_UNLISTED_STATES: Final = (MarkState.MALWARE, MarkState.DENIED, MarkState.REMOVED)


@dataclass(frozen=True, slots=True)
class Mark:
    """A record that `module` must not be served, in effect since the Unix time `at`. `str` gives the whole reason.

    `kind` is the FileKind value of the file that caused the mark, or "" for a removed version. `reason` quotes the
    rule or the upstream. `at` is 0 for a denied version, because a rule has no date.
    """

    module: ModuleVersion
    state: MarkState
    kind: str
    reason: str
    at: float

    @property
    def summary(self) -> str:
        """What happened to the version, without `reason`."""
        return self.state.summary(self.module, self.at)

    @property
    def advice(self) -> str:
        """What the user can do, as an imperative without the `hint: ` prefix."""
        match self.state:
            case MarkState.POISONED:
                return f"run `{suggest('alarms')}` for details"
            case MarkState.MALWARE | MarkState.BLOCKED:
                return f"use another version, and run `{suggest('alarms')}` to list the affected projects"
            case MarkState.DENIED:
                return "use a version that the rules allow, or ask whoever set them to change them"
            case MarkState.REMOVED:
                return f"unblock it with `{suggest(f'get {self.module}')}`"

    def __str__(self) -> str:
        return f"{self.summary}: {self.reason}" if self.reason else self.summary


class VersionRefused(P2pmodsError):
    """A version may not be served or stored, for the reason in `mark`."""

    def __init__(self, mark: Mark) -> None:
        super().__init__(str(mark))
        self.mark = mark


class Marks:
    """All marks, kept in memory because they are checked before anything is served.

    `rules` returns the rules that are in effect, and every version that they deny counts as marked.
    """

    def __init__(self, saved: Iterable[Mark], rules: Callable[[], Rules]) -> None:
        self.rules = rules
        self._saved: dict[str, dict[str, dict[MarkState, Mark]]] = {}  # by path, then by version
        for mark in saved:
            Marks.add(self, mark)

    def refusal(self, subject: ModuleVersion | FileKey) -> Mark | None:
        """Return why a version, or one of its files, may not be used from any source, or None if it may."""
        marks = self.lookup(subject)
        return min(marks, key=lambda mark: list(MarkState).index(mark.state)) if marks else None

    def check(self, subject: ModuleVersion | FileKey, *, is_republish: bool = False) -> None:
        """Raise VersionRefused if `subject` has a `refusal`.

        `is_republish` ignores `rm`, because the user may have removed the version in order to publish it again.
        """
        mark = self.refusal(subject)
        if mark is not None and not (is_republish and mark.state is MarkState.REMOVED):
            raise VersionRefused(mark)

    def lookup(self, subject: ModuleVersion | FileKey) -> tuple[Mark, ...]:
        """Return all marks on a version, or the marks that apply to one of its files."""
        module, kind = (subject, None) if isinstance(subject, ModuleVersion) else (subject.module, subject.kind)
        marks = tuple(saved.get(module.version, {}).values()) if (saved := self._saved.get(module.path)) else ()
        if marks and kind is not None:
            marks = tuple(mark for mark in marks if kind in mark.state.kinds)
        if kind in (None, FileKind.ZIP) and (reason := self.rules().denial(module)) is not None:
            marks += (Mark(module, MarkState.DENIED, FileKind.ZIP.value, reason, 0.0),)
        return marks

    def covers(self, path: str) -> bool:
        """Return whether any version of the module `path` may be refused."""
        return path in self._saved or self.rules().covers(path)

    def unlisted(self, path: str, versions: Iterable[str]) -> dict[str, Mark]:
        """Return those of `versions` that lists and queries must leave out, each with its `refusal`."""
        modules = (ModuleVersion(path, version) for version in versions) if self.covers(path) else ()
        return {
            module.version: mark
            for module in modules
            if any(other.state in _UNLISTED_STATES for other in self.lookup(module))
            and (mark := self.refusal(module))
        }

    def versions(self, path: str) -> list[str]:
        """Return the versions of the module `path` that have a saved mark."""
        return [version for version, marks in self._saved.get(path, {}).copy().items() if marks]

    def all(self) -> list[Mark]:
        """Return every saved mark. The denied versions cannot be enumerated."""
        versions = [marks for by_version in self._saved.copy().values() for marks in by_version.copy().values()]
        return [mark for marks in versions for mark in marks.copy().values()]

    def add(self, mark: Mark) -> None:
        """Put a mark into effect."""
        self._saved.setdefault(mark.module.path, {}).setdefault(mark.module.version, {})[mark.state] = mark

    def lift(self, module: ModuleVersion, state: MarkState) -> bool:
        """Remove a mark. Return False if there was none."""
        return self._saved.get(module.path, {}).get(module.version, {}).pop(state, None) is not None
