"""Per-command statistics: which files a command received, from which source, and which requests failed."""

from __future__ import annotations

from collections import Counter
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.proxy.fetch.probe_failure_filter import find_probes
from p2pmods.proxy.fetch.recent_failures import MAX_OLD_ANSWERS
from p2pmods.proxy.ingest.fetch_result import NotInModuleCache
from p2pmods.sources.upstream.errors import UpstreamRefused
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator

    from p2pmods.base.reports.sessions import (
        DownloadSummary,
        FailedDownload,
        FileCounts,
        OldAnswerReport,
        ProgressReport,
        SessionCounts,
        SourceCounts,
    )
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.proxy.ingest.fetch_result import FetchFailed, FetchResult

_DENIED_ADVICE: Final = "check the module path and version, and that the upstream allows you to download it"
MAX_MISSING: Final = 200  # failures, and versions withheld by the cooldown, that are kept for one command
MAX_NAMES_IN_SUMMARY: Final = 3  # pending or failed requests that a one-line summary lists
MAX_LISTINGS: Final = 20_000  # names of version lists and queries that are kept for one command
MAX_TARGETS: Final = 200  # import paths from command lines that are kept for one command


@dataclass(slots=True)
class CommandOutcome:
    """What decides whether one `go` command counts toward outages."""

    copied_paths: set[str] = field(default_factory=set)  # the modules of which it got a copy
    is_rescued: bool = False  # it got an old answer, or a copy after the source had failed
    failed_names: set[str] = field(default_factory=set)  # its failed requests, except those for a package's path
    has_failed_request: bool = False  # it abandoned a request, or one has failed that was not a probe


@dataclass(slots=True, eq=False, weakref_slot=True)
class SessionStats:
    """The statistics of one command.

    Everything recorded here also counts toward `parent`, the statistics of the `p2pmods run` that started the
    command.
    """

    parent: SessionStats | None = None
    requests: int = 0
    providers: set[str] = field(default_factory=set)  # IDs of the peers that sent files
    packages: Counter[str] = field(default_factory=Counter)  # compiled packages, by the teammate that sent them
    # Maps each file served to its source, its size, and its hash if that is still unverified.
    _files: dict[FileKey, tuple[SourceKind, int, str | None]] = field(default_factory=dict)
    _provider_by_file: dict[FileKey, str] = field(default_factory=dict)
    _delta_savings: dict[FileKey, int] = field(default_factory=dict)  # bytes of each zip that were not downloaded
    _outcome: CommandOutcome = field(default_factory=CommandOutcome)
    _targets: set[str] = field(default_factory=set)
    _prefetched: dict[FileKey, int] = field(default_factory=dict)
    _missing: dict[str, FailedDownload] = field(default_factory=dict)
    _listings: set[str] = field(default_factory=set)
    _withheld: set[str] = field(default_factory=set)
    _old_answers: dict[str, OldAnswerReport] = field(default_factory=dict)  # by the name of the request
    _pending: list[str] = field(default_factory=list)
    _pending_since: float = 0.0
    _total_wait: float = 0.0  # seconds during which at least one request was pending
    _cached_report: SessionCounts | None = None
    _is_verifiable: dict[str, bool] = field(default_factory=dict)  # by module path

    def _invalidate(self) -> list[SessionStats]:
        """Drop the cached reports of these statistics and their ancestors, and return all of them for updating."""
        self._cached_report = None
        return [self] if self.parent is None else [self, *self.parent._invalidate()]

    def merge_into(self, other: SessionStats) -> None:
        """Count the files recorded so far, and everything recorded from now on, toward `other`."""
        other._files, other._cached_report, self.parent = self._files | other._files, None, other
        other.packages += self.packages
        other._delta_savings |= self._delta_savings
        other._outcome.copied_paths |= self._outcome.copied_paths
        other._outcome.is_rescued |= self._outcome.is_rescued
        other._provider_by_file |= self._provider_by_file
        other.providers |= self.providers
        for answer in self._old_answers.values():
            other.record_old_answer(answer)

    def record(self, result: FetchResult, *, pinned: bool) -> None:
        """Record a file that was served. `pinned` means that the command's go.sum lists its hash."""
        unproven_h1 = None if result.proven or pinned or result.key.kind is FileKind.INFO else result.h1
        for stats in self._invalidate():
            stats.requests += 1
            stats._missing.pop(str(result.key), None)
            stats._files.setdefault(result.key, (result.source, result.size, unproven_h1))
            if result.source is SourceKind.PEER and result.provider:
                stats.providers.add(result.provider)
                stats._provider_by_file.setdefault(result.key, result.provider)
            elif result.source is SourceKind.UPSTREAM and result.delta is not None:
                stats._delta_savings.setdefault(result.key, result.delta.saved)

    def record_copy(self, path: str, *, is_rescue: bool) -> None:
        """Record that the module `path` was served without its source. `is_rescue` means that this has failed."""
        for stats in self._invalidate():
            stats._outcome.copied_paths.add(path)
            stats._outcome.is_rescued |= is_rescue

    def excuse_failure(self, name: str) -> None:
        """Record that `go` can succeed although the request `name` has failed."""
        self._outcome.failed_names.discard(name)

    def finish_command(self) -> CommandOutcome:
        """Return the outcome of the command that has ended."""
        outcome, self._outcome = self._outcome, CommandOutcome()  # An editor's next command uses this object too.
        failures = self._without_probes(self._files, self._missing) if outcome.failed_names else []
        if self._pending or any(failure["name"] in outcome.failed_names for failure in failures):
            outcome.has_failed_request = True
        return outcome

    def record_package(self, teammate: str) -> None:
        """Record a compiled package that was downloaded from `teammate`."""
        self.packages[teammate] += 1
        if self.parent is not None:
            self.parent.record_package(teammate)

    def record_targets(self, targets: Collection[str]) -> None:
        """Record the `PATH[@QUERY]` arguments for which the command probes every path prefix."""
        for stats in self._invalidate():
            for target in targets:
                if len(stats._targets) < MAX_TARGETS:
                    stats._targets.add(target.partition("@")[0].removesuffix("/..."))

    def record_prefetch(self, result: FetchResult) -> None:
        """Record a file that was fetched before the command requested it."""
        for stats in self._invalidate():
            stats._prefetched[result.key] = result.size

    def unproven(self) -> dict[FileKey, str]:
        """Return the hashes of the files that were neither verified nor listed in go.sum when they were served."""
        return {key: h1 for key, (_, _, h1) in self._files.items() if h1}

    def record_proofs(self, keys: Iterable[FileKey]) -> None:
        """Mark files that were verified after they were served."""
        for key in keys:
            source, size, _ = self._files[key]
            self._files[key] = source, size, None

    def record_listing(self, name: str, withheld: str | None = None) -> None:
        """Record a successful version list or query. `withheld` describes a version that the cooldown hid from it."""
        for stats in self._invalidate():
            stats._missing.pop(name, None)
            if len(stats._listings) < MAX_LISTINGS:
                stats._listings.add(name)
            if withheld and len(stats._withheld) < MAX_MISSING:
                stats._withheld.add(withheld)

    def record_old_answer(self, answer: OldAnswerReport) -> None:
        """Record that the command may have missed a newer version. A later, current answer does not undo that."""
        for stats in self._invalidate():
            if len(stats._old_answers) < MAX_OLD_ANSWERS:
                stats._old_answers[answer["name"]] = answer

    def record_failure(self, failure: FetchFailed) -> bool:
        """Record a failure for the report. Return False if the outermost statistics have no room for it."""
        tried = [error for error in failure.reasons if not isinstance(error, NotInModuleCache)]
        is_denied = any(isinstance(error, UpstreamRefused) for error in tried)
        for stats in self._invalidate():
            stats.requests += 1
            if is_recorded := len(stats._missing) < MAX_MISSING:
                stats._outcome.failed_names.add(failure.name)
                stats._missing[failure.name] = {
                    "name": failure.name,
                    "verdict": failure.verdict.value,
                    "reason": failure.summary or failure.verdict.value,
                    "tried": [[error.source, error.reason] for error in tried],
                    "advice": failure.advice or (_DENIED_ADVICE if is_denied else ""),
                }
            else:
                stats._outcome.has_failed_request = True
        return is_recorded

    @contextmanager
    def pending_request(self, name: str) -> Iterator[None]:
        """Record that the command is waiting for `name` for the duration of the block."""
        if not self._pending:
            self._pending_since = trio.current_time()
        self._pending.append(name)
        try:
            with nullcontext() if self.parent is None else self.parent.pending_request(name):
                yield
        except BaseException:
            self._outcome.has_failed_request = True
            raise
        finally:
            self._pending.remove(name)
            if not self._pending:
                self._total_wait += trio.current_time() - self._pending_since

    def progress(self) -> ProgressReport:
        """Return the pending requests, oldest first, and the totals so far. This is cheap even for many files."""
        saved, files = sum(self._delta_savings.copy().values()), self._files.copy()
        return {
            "awaited": self._pending[:MAX_NAMES_IN_SUMMARY],
            "modules": len({key.module for key in files}),
            "zip_count": sum(key.kind is FileKind.ZIP for key in files),
            "bytes": sum(size for _, size, _ in files.values()) - saved,
        }

    def served_files(self) -> list[tuple[str, str, str, int]]:
        """Return the path, version, kind and size of each file served."""
        files = self._files.copy().items()
        return [(key.module.path, key.module.version, key.kind.value, size) for key, (_, size, _) in files]

    def summary(self, privacy: Privacy) -> DownloadSummary:
        """Return the part of `report` that `status` shows. It is recomputed only after a change."""
        report = self._cached_report = self._cached_report or self.report(privacy)
        return {
            "modules": report["modules"],
            "bytes": report["bytes"],
            "sources": report["sources"],
            "zips": _without_verification(report["zips"]),
            "go_mods": _without_verification(report["go_mods"]),
            "deltas": report["deltas"],
            "private": report["private"],
            "missing": report["missing"][:MAX_NAMES_IN_SUMMARY],
            "waited_s": round(self._total_wait, 3),
        }

    def report(self, privacy: Privacy) -> SessionCounts:
        """Return the data for the summary line of `p2pmods run`. Safe to call in a worker thread during requests.

        A module is attributed to the source of its zip, or else of its go.mod. Modules that may not be looked up
        in the checksum database can never be verified, so they count as `private` and not as `unproven`.
        """
        deltas, files, prefetched = self._delta_savings.copy(), self._files.copy(), self._prefetched.copy()
        unused_sizes = [size for key, size in prefetched.items() if key not in files]
        sources: dict[str, SourceCounts] = {}
        source_by_module: dict[tuple[str, str], SourceKind] = {}
        # In the order info, mod, zip, so that a module's last file decides its source.
        for key in sorted(files, key=lambda key: key.kind):
            source, size, _ = files[key]
            counts = sources.setdefault(source.value, {"modules": 0, "files": 0, "bytes": 0})
            counts["files"] += 1
            counts["bytes"] += size
            source_by_module[key.module.path, key.module.version] = source
        for source in source_by_module.values():
            sources[source.value]["modules"] += 1
        # The dashboard polls the report during a download, so each path is matched only once.
        paths = {path for path, _ in source_by_module}
        self._is_verifiable.update(
            {path: privacy.may_ask_sumdb(path) for path in paths.difference(self._is_verifiable)}
        )
        private = {path for path in paths if not self._is_verifiable[path]}
        unproven = {key for key, (_, _, h1) in files.items() if h1 and key.module.path not in private}
        zips = [key for key in files if key.kind is FileKind.ZIP]
        with_zip = {key.module for key in zips}
        go_mods = [key for key in files if key.kind is FileKind.MOD and key.module not in with_zip]
        provider_by_file = self._provider_by_file.copy()
        # The cooldown did not withhold a version that the command then downloaded by its exact name.
        downloaded = {str(key.module) for key in (*zips, *go_mods)}
        withheld = [text for text in sorted(self._withheld) if text.partition(" ")[0] not in downloaded]

        def count(keys: list[FileKey]) -> FileCounts:
            return {
                "count": len(keys),
                "sources": dict(Counter(files[key][0].value for key in keys)),
                "peers": len({provider_by_file[key] for key in keys if key in provider_by_file}),
                "private": sum(key.module.path in private for key in keys),
                "unproven": sum(key in unproven for key in keys),
            }

        return {
            "requests": self.requests,
            "modules": len(source_by_module),
            "bytes": sum(size for _, size, _ in files.values()),
            "sources": sources,
            "zips": count(zips),
            "go_mods": count(go_mods),
            "deltas": {"files": len(deltas), "bytes": sum(deltas.values())},
            "private": sum(path in private for path, _ in source_by_module),
            "unproven": len(unproven),
            "missing": self._without_probes(files, self._missing.copy()),
            "held_back": withheld,
            "old_answers": list(self._old_answers.copy().values()),
            "waited_s": round(self._total_wait, 3),
            "ahead": {
                "files": len(prefetched),
                "bytes": sum(prefetched.values()),
                "vain_files": len(unused_sizes),
                "vain_bytes": sum(unused_sizes),
            },
        }

    def _without_probes(self, files: Collection[FileKey], missing: dict[str, FailedDownload]) -> list[FailedDownload]:
        """Return the failures without the path prefixes that `go` probed while looking for a package's module."""
        found = [*(str(key) for key in files if key.kind is FileKind.INFO), *self._listings.copy()]
        causes, targets = {name: failure["reason"] for name, failure in missing.items()}, self._targets.copy()
        probes = find_probes(causes, found, lambda _name: targets)
        return [failure for name, failure in missing.items() if name not in probes]


def _without_verification(counts: FileCounts) -> FileCounts:
    return {
        "count": counts["count"],
        "sources": counts["sources"],
        "peers": counts["peers"],
        "private": counts["private"],
    }
