"""The value types of the store's interface."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING

from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.trust.evidence import STRONGEST_FIRST, Evidence, Signed, Source, is_proven
from p2pmods.trust.manifest import EVERYBODY, Signers

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping
    from pathlib import Path


@dataclass(frozen=True, slots=True)
class StoredFile:
    """A file on disk, in the store or (`in_module_cache`) in the user's module cache, as it was when last verified.

    `sha256` is the hex hash of the bytes, "" for a file not verified yet; `h1` is None for an `.info`. `fingerprint`
    is `fs.fingerprint` of the verified file; "" never matches. `synthesised` marks an `.info` that we wrote for
    file:// readers; `Store.get` never returns it.
    """

    key: FileKey
    path: Path
    size: int
    sha256: str
    h1: str | None
    source: Source
    evidence: tuple[Evidence, ...]
    fingerprint: str
    in_module_cache: bool = False
    synthesised: bool = False

    @property
    def proven(self) -> bool:
        """Whether it may leave this machine."""
        return is_proven(self.evidence)


def rank(evidence: tuple[Evidence, ...], signers: Signers = EVERYBODY) -> int:
    """How strong `evidence` is when two files claim one name; 0 when nothing of it counts, as `signers` say."""
    counted = [item for item in evidence if not isinstance(item, Signed) or signers.suffice(item.signers)]
    return max((len(STRONGEST_FIRST) - STRONGEST_FIRST.index(type(item)) for item in counted), default=0)


@dataclass(frozen=True, slots=True)
class HeldZip:
    """A zip in the store. `used` is the Unix time of its last request from this machine, or else of its arrival.

    `is_cached`: the user's module cache has a zip with the same h1. `is_from_vcs`: it came from version control,
    where a tag or a repository may disappear.
    """

    key: FileKey
    size: int
    sha256: str
    used: float
    is_cached: bool
    is_from_vcs: bool = False


@dataclass(frozen=True, slots=True)
class RememberedAnswer:
    """An upstream's remembered answer to `list`, `@latest` or a query; `source.at` is when it was fetched."""

    body: bytes
    source: Source


@dataclass(frozen=True, slots=True)
class RefusedBytes:
    """A file offered as `key` that was refused."""

    key: FileKey
    source: Source
    reason: str


@dataclass(frozen=True, slots=True)
class Alarm:
    """Something a person must look at. `acknowledged`: somebody has.

    `id` is KIND:NAME, see `fetch/alarm_kinds.py`. `evidence` names a directory below DATA/evidence, or files there,
    separated by ", ".
    """

    id: str
    since: float
    text: str
    evidence: str | None
    acknowledged: bool

    @property
    def short(self) -> str:
        """Eight hex digits that stand for `id` where a person types it."""
        return _short(self.id)

    @property
    def poisoned(self) -> ModuleVersion | None:
        """The module version that is not served while this alarm stands."""
        kind, _, name = self.id.partition(":")
        return ModuleVersion(*name.rsplit("@", 1)) if kind == "poisoned" else None


@lru_cache(1 << 14)
def _short(alarm_id: str) -> str:
    return hashlib.sha256(alarm_id.encode()).hexdigest()[:8]


@dataclass(frozen=True, slots=True)
class FileTraffic:
    """A number of files and their bytes."""

    files: int = 0
    bytes: int = 0

    def __add__(self, other: FileTraffic) -> FileTraffic:
        return FileTraffic(self.files + other.files, self.bytes + other.bytes)


@dataclass(frozen=True, slots=True)
class Amount:
    """Numbers of module versions, files and bytes."""

    modules: int = 0
    files: int = 0
    bytes: int = 0


@dataclass(frozen=True, slots=True)
class RemoveReport:
    """What `Store.remove` removed; `module` is not fetched again until `Store.allow`."""

    module: ModuleVersion
    files: int
    bytes: int


@dataclass(frozen=True, slots=True)
class HeldVersion:
    """One version, and which of its files are held (synthesised ones excluded)."""

    version: str
    info: bool
    mod: bool
    zip: bool

    @classmethod
    def of(cls, version: str, kinds: Collection[FileKind]) -> HeldVersion:
        return cls(version, FileKind.INFO in kinds, FileKind.MOD in kinds, FileKind.ZIP in kinds)


@dataclass(frozen=True, slots=True)
class StoreStatistics:
    """The content of the store (without the module cache) and its traffic.

    `traffic` and `given` are totals over all starts, `traffic_now` and `given_now` those since this start; the keys
    of traffic are `P2pmods-Source` values. `trouble` is the last disk or index error that was worked around, None
    after a successful commit.
    """

    modules: int
    files: int
    bytes: int
    quarantined: int
    alarms: tuple[Alarm, ...]
    traffic: Mapping[str, FileTraffic]
    given: FileTraffic
    traffic_now: Mapping[str, FileTraffic]
    given_now: FileTraffic
    trouble: str | None
    traffic_today: Mapping[str, FileTraffic] = field(default_factory=dict)
