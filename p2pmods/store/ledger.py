"""The store's records beside its files: upstream answers, alarms, the queue of missing proofs, and traffic."""

from __future__ import annotations

import itertools
import time
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from p2pmods.errors import Poisoned, StoreError
from p2pmods.store.core import QUARANTINED, StoreCore
from p2pmods.store.datadir import fs
from p2pmods.store.files import quarantine
from p2pmods.store.files.sumdb import FROZEN
from p2pmods.store.index.side_tables import WithdrawnState
from p2pmods.store.index.verdicts import Verdicts
from p2pmods.store.space import shortage_of
from p2pmods.store.types import Alarm, Amount, FileTraffic, RememberedAnswer
from p2pmods.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping
    from pathlib import Path

    from p2pmods.gomod.module import FileKey, ModuleVersion

COUNTING: Final = 0.02  # largest share of time spent on counting the files of the module cache
MAX_FACTS: Final = 1 << 20  # bytes of an evidence.json or a note, which have a few thousand
_GIVEN: Final = "given"
_SOURCES: Final = frozenset(kind.value for kind in SourceKind)
_STORED_ZIPS: Final = "SELECT COUNT(*) FROM files WHERE kind = 'zip' AND place = 0"
# A rejected file in Go's module cache has a fingerprint but no hash.
_MODULE_CACHE_ZIPS: Final = (
    "SELECT COUNT(*) FROM files AS c WHERE place = 1 AND kind = 'zip' AND (sha256 != '' OR fingerprint = '') AND NOT"
    " EXISTS (SELECT 1 FROM files AS s WHERE (s.path, s.version, s.kind, s.place) = (c.path, c.version, 'zip', 0))"
)


def _no_traffic() -> dict[str, FileTraffic]:
    return {kind.value: FileTraffic() for kind in SourceKind}


@dataclass(frozen=True, slots=True)
class StoreStatistics:
    """The content of the store (without the module cache) and its traffic; by default, of an empty one.

    `traffic` and `given` are totals over all starts, `traffic_now` and `given_now` those since this start; the keys
    of traffic are `P2pmods-Source` values. `trouble` is the last disk or index error that was worked around, None
    after a successful commit.
    """

    modules: int = 0
    files: int = 0
    bytes: int = 0
    quarantined: int = 0
    alarms: tuple[Alarm, ...] = ()
    traffic: Mapping[str, FileTraffic] = field(default_factory=_no_traffic)
    given: FileTraffic = field(default_factory=FileTraffic)
    traffic_now: Mapping[str, FileTraffic] = field(default_factory=_no_traffic)
    given_now: FileTraffic = field(default_factory=FileTraffic)
    trouble: str | None = None
    traffic_today: Mapping[str, FileTraffic] = field(default_factory=_no_traffic)


class Ledger:
    """The base class of `Store` for everything but files. Quick; may be called from any thread."""

    def __init__(self, core: StoreCore) -> None:
        self._core = core
        self._evidence = quarantine.Evidence(core.layout, core.limits)
        self.verdicts = Verdicts(core.database, core.clock, core.limits)
        self._requested: dict[FileKey, float] = {}
        self._flushed_at = core.clock()
        self._totals: tuple[int, tuple[int, int, int]] = (-1, (0, 0, 0))
        self._is_counted = False
        self._stored_zips = self._module_cache_zips = 0
        self._unproven: tuple[int, dict[str, int]] = (-1, {})
        self._in_module_cache: tuple[int, Amount] = (-1, Amount())
        self._count_again = 0.0  # monotonic

    # Answers of upstreams

    def remember(self, path: str, query: str, answer: RememberedAnswer) -> None:
        """Save an upstream's answer to `query` ("list", "@latest", "main", …) about `path`. Raises StoreError."""
        self._core.upstream_lists.remember(path, query, answer)

    def recall(self, path: str, query: str) -> RememberedAnswer | None:
        """The last saved answer, however old. Raises StoreError."""
        return self._core.upstream_lists.recall(path, query)

    def saw(self, path: str, versions: Iterable[str]) -> None:
        """Record canonical versions that an upstream listed for `path`; see `highest`. Raises StoreError."""
        if self._core.upstream_lists.saw(path, versions):
            with self._core.stripe(path):
                self._core.publish(path)

    def highest(self, path: str) -> str | None:
        """The version that go would pick as the latest of all ever seen, or None. Raises StoreError."""
        return self._core.upstream_lists.highest(path)

    # Alarms

    def keep_contradiction(
        self, key: FileKey | str, statement: Mapping[str, Any], blobs: Mapping[str, bytes | Path]
    ) -> str | None:
        """Blocks: keep both sides of a contradiction about `key` for ever; returns a directory name below evidence/.

        `blobs` maps file names to contents, or to files to link or copy. The same contradiction is kept once. None
        when evidence/ is full. Raises StoreError.
        """
        core = self._core
        try:
            return self._evidence.keep(key, statement, blobs, core.clock())
        except OSError as error:
            raise fs.store_error("save evidence in", core.layout.evidence, error) from error

    def read_evidence(self, name: str) -> bytes | None:
        """The file `name` below evidence/. None when it is not there, or too large to be notes or facts."""
        try:
            with fs.stream_regular(self._core.layout.evidence / name) as file:
                data = file.read(MAX_FACTS + 1)
        except (OSError, ValueError):
            return None
        return data if len(data) <= MAX_FACTS else None

    def raise_alarm(self, alarm_id: str, text: str, evidence: str | None = None) -> None:
        """Show an alarm until a person acknowledges it; raising it again resets that. Raises StoreError."""
        self._core.audit.alarm("alarm", alarm_id, text, evidence)
        self._core.notes.put_alarms([Alarm(alarm_id, self._core.clock(), text, evidence, acknowledged=False)])

    def alarms(self) -> list[Alarm]:
        """All alarms ever raised, and one for each version that is poisoned now, oldest first. Raises StoreError."""
        alarms = self._core.notes.alarms()
        poisoned = [mark for mark in self._core.marks.all() if mark.state is WithdrawnState.POISONED]
        if not poisoned:
            return list(alarms)
        found = {alarm.id: alarm for alarm in alarms}
        for mark in poisoned:
            text = str(Poisoned(str(mark.module), mark.reason))
            alarm = Alarm(f"poisoned:{mark.module}", mark.at, text, None, acknowledged=False)
            found[alarm.id] = alarm
        return sorted(found.values(), key=lambda alarm: (alarm.since, alarm.id))

    def is_frozen(self, database: str) -> bool:
        """Whether this checksum database contradicted itself, so that nothing new of it is believed."""
        return (self._core.layout.sumdb / database / FROZEN).exists()

    # The queue of missing proofs: every row of `files` without a proof

    def unproven_due(self, limit: int, wanted: Callable[[str], bool] = lambda _path: True) -> list[ModuleVersion]:
        """At most `limit` module versions with a verified file that lacks a proof, of paths that are `wanted`.

        Includes files in the module cache. Raises StoreError.
        """
        return self._core.rows.unproven_due(limit, self._core.clock(), wanted)

    def postpone_proofs(self, seconds: Mapping[ModuleVersion, float]) -> None:
        """Leave `module` out of `unproven_due` for `seconds`. Raises StoreError."""
        now = self._core.clock()
        self._core.rows.postpone({module: now + wait for module, wait in seconds.items()})

    def unproven_by_path(self) -> dict[str, int]:
        """The number of `.mod`s and zips without a proof, in the store or the module cache, by module path.

        Private paths are included. Raises StoreError.
        """
        writes = self._core.database.writes
        if self._unproven[0] != writes:
            self._unproven = writes, self._core.rows.unproven_by_path()
        return self._unproven[1]

    def count_held(self) -> None:
        """Blocks, longer for a larger store: count the files, so that the next `statistics` and `in_module_cache` are
        quick. Never raises."""
        with suppress(StoreError):
            self._count_store()
            self._is_counted = True
            self.in_module_cache()

    def zip_counts(self) -> tuple[int, int]:
        """Return the number of zips in the store, and the number that only Go's module cache has.

        This does not query the index: the numbers are as of the last `statistics` and `in_module_cache`.
        """
        return self._stored_zips, self._module_cache_zips

    def _count_store(self) -> None:
        writes = self._core.database.writes
        if self._totals[0] != writes:
            self._stored_zips = self._count_rows(_STORED_ZIPS)
            self._totals = (writes, self._core.rows.totals())

    def _count_rows(self, sql: str) -> int:
        return int(self._core.database.query_separately(lambda connection: connection.execute(sql).fetchone()[0]))

    # Traffic

    def count(self, kind: SourceKind, size: int, files: int = 1) -> None:
        """Count `files` answers with `size` bytes in total from source `kind`."""
        self._core.counters.add(kind.value, files, size)
        self._flush_now_and_then()

    def count_given(self, size: int, files: int = 1) -> None:
        self._core.counters.add(_GIVEN, files, size)
        self._flush_now_and_then()

    def flush(self) -> None:
        """Blocks: save the counters, verdicts and request times. Raises StoreError."""
        for _ in range(0, len(self._requested) + 1, self._core.limits.flushed):
            self._flush_some()

    def _flush_some(self) -> bool:
        """Save the counters and some request times; True when there may be more."""
        self._core.counters.flush()
        self.verdicts.flush()
        requested = dict(itertools.islice(self._requested.copy().items(), self._core.limits.flushed))
        if requested:
            self._core.rows.touch(requested)
        for key, at in requested.items():  # only now that their rows have the times: see `Evictor`
            if self._requested.get(key) == at:
                self._requested.pop(key, None)
        return len(requested) == self._core.limits.flushed

    def _flush_now_and_then(self) -> None:
        if abs(self._core.clock() - self._flushed_at) <= self._core.limits.flush:  # the clock may be set back
            return
        try:
            if self._flush_some():
                return  # the next request continues
        except StoreError as error:
            self._core.trouble = str(error)
        self._flushed_at = self._core.clock()

    def shortage(self) -> str | None:
        """Return a message if the disk is so low on space that new files should not be cached, else None."""
        return shortage_of(self._core.layout.data)

    def statistics(self) -> StoreStatistics:
        """Never raises: a broken index shows as `trouble`."""
        core = self._core
        alarms: tuple[Alarm, ...] = ()
        try:
            alarms = tuple(self.alarms())
            is_counted, self._is_counted = self._is_counted, False
            if not is_counted:
                self._count_store()
        except StoreError as error:
            core.trouble = str(error)
        modules, files, size = self._totals[1]
        total = core.counters.total()
        return StoreStatistics(
            modules=modules,
            files=files,
            bytes=size,
            quarantined=total.get(QUARANTINED, FileTraffic()).files,
            alarms=alarms,
            traffic={name: total.get(name, FileTraffic()) for name in sorted(_SOURCES)},
            given=total.get(_GIVEN, FileTraffic()),
            traffic_now=self.traffic_now(),
            given_now=core.counters.now().get(_GIVEN, FileTraffic()),
            trouble=core.trouble or self.shortage(),
            traffic_today={name: core.counters.today(name) for name in _SOURCES},
        )

    def in_module_cache(self) -> Amount:
        """Files of the module cache that the store lacks, as last counted. Raises StoreError.

        During constant writes a large cache is not recounted each time, see COUNTING.
        """
        writes, now = self._core.database.writes, time.monotonic()
        if self._in_module_cache[0] != writes and now >= self._count_again:
            began = time.thread_time()
            self._module_cache_zips = self._count_rows(_MODULE_CACHE_ZIPS)
            self._in_module_cache = writes, self._core.rows.in_module_cache()
            self._count_again = now + (time.thread_time() - began) / COUNTING
        return self._in_module_cache[1]

    def traffic_now(self) -> dict[str, FileTraffic]:
        """`traffic_now` of `statistics`, which has to count what is held."""
        now = self._core.counters.now()
        return {name: now.get(name, FileTraffic()) for name in sorted(_SOURCES)}

    def close(self) -> None:
        with suppress(StoreError):
            self.flush()
        self._core.database.close()
