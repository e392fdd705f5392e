"""Counts what a command got, from where, and what it missed."""

from __future__ import annotations

from collections import Counter
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

import trio

from p2pmods.fetch.prefix_probes import find_probes
from p2pmods.gomod.module import FileKey, FileKind
from p2pmods.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator

    from p2pmods.ingest.outcome import FetchFailed, Served

MAX_MISSING: Final = 200  # failures that one tally keeps
MAX_NAMED: Final = 3  # of what a command waits for, or missed, where there is one line for it
MAX_LISTINGS: Final = 20_000  # names of lists and queries that it keeps
MAX_TARGETS: Final = 200  # import paths from command lines that it keeps


@dataclass(slots=True, eq=False)
class Tally:
    """All that is recorded here counts for the one `above` too: that of the `run` which started the command."""

    above: Tally | None = None
    requests: int = 0
    givers: set[str] = field(default_factory=set)  # peers
    _files: dict[FileKey, tuple[SourceKind, int, bool]] = field(default_factory=dict)
    _giver_of: dict[FileKey, str] = field(default_factory=dict)
    _targets: set[str] = field(default_factory=set)
    _ahead: dict[FileKey, int] = field(default_factory=dict)
    _missing: dict[str, dict[str, Any]] = field(default_factory=dict)
    _listings: set[str] = field(default_factory=set)
    _held_back: set[str] = field(default_factory=set)
    _awaited: list[str] = field(default_factory=list)
    _waits_since: float = 0.0
    _waited: float = 0.0  # seconds in which it waited for something
    _brief: dict[str, Any] | None = None

    def _changed(self) -> list[Tally]:
        """This one and those above it, for something that is about to be recorded."""
        self._brief = None
        return [self] if self.above is None else [self, *self.above._changed()]

    def count_for(self, other: Tally) -> None:
        """Its files, so far and from now on, were those of `other`."""
        other._files, other._brief, self.above = self._files | other._files, None, other

    def record(self, served: Served, *, pinned: bool) -> None:
        proven = served.proven or pinned or served.key.kind is FileKind.INFO
        for tally in self._changed():
            tally.requests += 1
            tally._missing.pop(str(served.key), None)
            tally._files.setdefault(served.key, (served.source, served.size, proven))
            if served.source is SourceKind.PEER and served.giver:
                tally.givers.add(served.giver)
                tally._giver_of.setdefault(served.key, served.giver)

    def record_targets(self, targets: Collection[str]) -> None:
        """Record the `PATH[@QUERY]` arguments for which the command probes every path prefix."""
        for tally in self._changed():
            for target in targets:
                if len(tally._targets) < MAX_TARGETS:
                    tally._targets.add(target.partition("@")[0].removesuffix("/..."))

    def record_ahead(self, served: Served) -> None:
        """It was fetched before the command asked for it."""
        for tally in self._changed():
            tally._ahead[served.key] = served.size

    def unproven(self) -> list[FileKey]:
        """The files that had neither a proof nor a go.sum line when they were served."""
        return [key for key, (_, _, proven) in self._files.items() if not proven]

    def record_proofs(self, keys: Iterable[FileKey]) -> None:
        """These files were proven after they were served."""
        for key in keys:
            source, size, _ = self._files[key]
            self._files[key] = source, size, True

    def record_listing(self, name: str, held_back: str | None = None) -> None:
        """A list, or a query, of that name was answered; without the version `held_back`, see `Listing`."""
        for tally in self._changed():
            tally._missing.pop(name, None)
            if len(tally._listings) < MAX_LISTINGS:
                tally._listings.add(name)
            if held_back and len(tally._held_back) < MAX_MISSING:
                tally._held_back.add(held_back)

    def record_failure(self, failure: FetchFailed) -> bool:
        """Record it for the report. False when the one at the top has no room for it."""
        for tally in self._changed():
            tally.requests += 1
            if is_kept := len(tally._missing) < MAX_MISSING:
                tally._missing[failure.name] = {
                    "name": failure.name,
                    "verdict": failure.verdict.value,
                    "reason": failure.hint or failure.verdict.value,
                    "tried": [[error.source, error.reason] for error in failure.reasons],
                    "advice": failure.advice,
                }
        return is_kept

    @contextmanager
    def awaiting(self, name: str) -> Iterator[None]:
        """The command waits for `name` while the block lasts."""
        if not self._awaited:
            self._waits_since = trio.current_time()
        self._awaited.append(name)
        try:
            with nullcontext() if self.above is None else self.above.awaiting(name):
                yield
        finally:
            self._awaited.remove(name)
            if not self._awaited:
                self._waited += trio.current_time() - self._waits_since

    def progress(self) -> dict[str, Any]:
        """What the command waits for now, the longest first, and what it got until now. Quick for many files too."""
        files = self._files.copy()
        return {
            "awaited": self._awaited[:MAX_NAMED],
            "modules": len({key.module for key in files}),
            "zip_count": sum(key.kind is FileKind.ZIP for key in files),
            "bytes": sum(size for _, size, _ in files.values()),
        }

    def served(self) -> list[list[str | int]]:
        """Path, version, kind and size of each file."""
        files = self._files.copy().items()
        return [[key.module.path, key.module.version, key.kind.value, size] for key, (_, size, _) in files]

    def brief(self) -> dict[str, Any]:
        """A part of `report`, which is made anew only after a change."""
        self._brief = self._brief or self.report()
        counts = {name: self._brief[name] for name in ("modules", "bytes", "sources")}
        for name in ("zips", "go_mods"):
            counts[name] = {part: self._brief[name][part] for part in ("count", "sources", "peers")}
        return {**counts, "missing": self._brief["missing"][:MAX_NAMED], "waited_s": round(self._waited, 3)}

    def report(self, is_public: Callable[[str], bool] = lambda _: True) -> dict[str, Any]:
        """The data for the summary line of `run`. A module counts for the source of its zip, or else of its go.mod.

        `private` counts the modules whose paths are not `is_public`, so that nothing can prove them, and `unproven`
        the files of others. It may be called in a worker thread, while requests go on.

        `modules` counts every version of which any file was served. `zips` counts only those that `go` reports as
        downloads, and `go_mods` those of which it needed just the go.mod.
        """
        files, ahead = self._files.copy(), self._ahead.copy()
        vain = [size for key, size in ahead.items() if key not in files]
        sources: dict[str, dict[str, int]] = {}
        origin_of: dict[tuple[str, str], SourceKind] = {}
        for key in sorted(files, key=lambda key: key.kind):  # info, mod, zip: the last one of a module decides
            source, size, _ = files[key]
            counts = sources.setdefault(source.value, {"modules": 0, "files": 0, "bytes": 0})
            counts["files"] += 1
            counts["bytes"] += size
            origin_of[key.module.path, key.module.version] = source
        for source in origin_of.values():
            sources[source.value]["modules"] += 1
        private = {path for path in {path for path, _ in origin_of} if not is_public(path)}
        zips = [key for key in files if key.kind is FileKind.ZIP]
        with_zip = {key.module for key in zips}
        go_mods = [key for key in files if key.kind is FileKind.MOD and key.module not in with_zip]
        giver_of = self._giver_of.copy()
        # The cooldown did not keep the command from a version that it then downloaded by its exact name.
        downloaded = {str(key.module) for key in (*zips, *go_mods)}
        held_back = [text for text in sorted(self._held_back) if text.partition(" ")[0] not in downloaded]

        def count(keys: list[FileKey]) -> dict[str, Any]:
            return {
                "count": len(keys),
                "sources": dict(Counter(files[key][0].value for key in keys)),
                "peers": len({giver_of[key] for key in keys if key in giver_of}),
                "private": sum(key.module.path in private for key in keys),
                "unproven": sum(not files[key][2] and key.module.path not in private for key in keys),
            }

        return {
            "requests": self.requests,
            "modules": len(origin_of),
            "bytes": sum(size for _, size, _ in files.values()),
            "sources": sources,
            "zips": count(zips),
            "go_mods": count(go_mods),
            "private": sum(path in private for path, _ in origin_of),
            "unproven": sum(not proven and key.module.path not in private for key, (_, _, proven) in files.items()),
            "missing": self._telling(files, self._missing.copy()),
            "held_back": held_back,
            "waited_s": round(self._waited, 3),
            "ahead": {
                "files": len(ahead),
                "bytes": sum(ahead.values()),
                "vain_files": len(vain),
                "vain_bytes": sum(vain),
            },
        }

    def _telling(self, files: Collection[FileKey], missing: dict[str, dict[str, Any]]) -> list[dict[str, Any]]:
        """Return the failures without the path prefixes that `go` probed while looking for a package's module."""
        found = [*(str(key) for key in files if key.kind is FileKind.INFO), *self._listings.copy()]
        causes, targets = {name: failure["reason"] for name, failure in missing.items()}, self._targets.copy()
        probes = find_probes(causes, found, lambda _name: targets)
        return [failure for name, failure in missing.items() if name not in probes]
