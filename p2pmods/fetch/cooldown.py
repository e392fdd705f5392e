"""The setting `cooldown`: lists and `@latest` leave out versions that are younger than it.

A version is as old as its record in the checksum database, which nobody can backdate: `sumdb.growth` dates it by the
tree heads that this node saw. Until one of these is as old as the cooldown, the time in `.info` counts, though who
publishes a version can choose that. What has no record yet, or an unknown time, is too young.

A list may have 20,000 versions, so only those are looked up that go can choose: from the newest one down to the first
that is old enough, and the newest ones of some earlier minor versions, which may have got a late patch.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Any, Final

import trio

from p2pmods.concurrency.singleflight import gather
from p2pmods.errors import MalformedData, SourceError, StoreError, SumdbError
from p2pmods.gomod import semver
from p2pmods.gomod.info import parse_info, parse_time
from p2pmods.gomod.latest_version import INCOMPATIBLE, preferred, without_retracted
from p2pmods.gomod.listing import latest
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.gomod.paths import is_toolchain
from p2pmods.ingest.outcome import FailureVerdict, FetchFailed
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.fetch.fetcher import Fetcher
    from p2pmods.fetch.limits import SearchLimits
    from p2pmods.sumdb_client.interface import Checksums
    from p2pmods.upstream.goproxy_list import Upstream

EARLIER: Final = 3  # minor versions below the newest one that is old enough whose patches are looked up too
ONE_BY_ONE: Final = 255  # versions that are all looked up; of more the first old one is found by bisection
TIMES: Final = 10_000  # of `.info` files that are remembered


@dataclass(frozen=True, slots=True)
class Age:
    """`day`: the first day (UTC, as `date.toordinal`) by whose end the version is known to have existed, or None.

    `record` is the number of the record that tells it; None when the `.info` does.
    """

    day: int | None
    record: int | None = None


class AllTooYoung(FetchFailed):
    """Every version of a module is held back. The verdict is "not found": `go get -u` then keeps what it has."""


class Cooldown:
    """`days` is the setting, 0 for none. Private modules, which come from colleagues, and Go's toolchains have no
    cooldown. `clock` returns Unix time."""

    def __init__(
        self,
        days: int,
        checksums: Checksums,
        fetcher: Fetcher,
        upstream: Upstream,
        *,
        is_private: Callable[[str], bool],
        clock: Callable[[], float],
        limits: SearchLimits,
    ) -> None:
        self._limits = limits
        self._days = days
        self._checksums = checksums
        self._fetcher = fetcher
        self._upstream = upstream
        self._is_private = is_private
        self._clock = clock
        self._times: BoundedDict[ModuleVersion, int] = BoundedDict(TIMES)

    def covers(self, path: str) -> bool:
        """Whether versions of module `path` are held back at all."""
        return self._days > 0 and not is_toolchain(path) and not self._is_private(path)

    async def old_enough(self, path: str, versions: Sequence[str]) -> list[str]:
        """Those of `versions`, which are in semver order, that go may choose; perhaps none.

        Where the latest one is left out, go does not read its go.mod: what that retracts is left out here.
        """
        young = await self._too_young(path, versions)
        left = [version for version in versions if version not in young]
        if left and young:
            try:
                highest = latest(await preferred(path, list(versions), self.read_mod))
                if highest in young:
                    return await without_retracted(path, highest, left, self.read_mod)
            except (FetchFailed, StoreError, MalformedData):
                pass  # go, too, takes a go.mod that it cannot read for one that retracts nothing
        return left

    async def is_young(self, module: ModuleVersion) -> bool:
        """Whether the version is held back."""
        day = (await self.age(module)).day
        return day is None or self._today() <= day + self._days

    async def age(self, module: ModuleVersion) -> Age:
        """What is known of the version's age. Asks the checksum database, or for the `.info`."""
        growth, today = self._checksums.growth, self._today()
        oldest = growth.first_day(0, today=today)
        with trio.move_on_after(self._limits.age):
            if oldest is None or today <= oldest + self._days:
                return Age(await self._day_of_info(module))
            try:
                record = (self._checksums.held_proof(module) or await self._checksums.prove(module)).record_id
            except (SourceError, SumdbError):
                return Age(None)
            return Age(self._checksums.growth.first_day(record, today=today), record)
        return Age(None)

    async def report(self, module: ModuleVersion) -> dict[str, Any] | None:
        """`cooldown` of `why --json`: until when this version is held back; None if it is not, or nobody knows it."""
        age = await self.age(module) if self.covers(module.path) else Age(None)
        if age.day is None or self._today() > age.day + self._days:
            return None
        return {"days": self._days, "until": self._end(age.day), "since": _date(age.day), "record": age.record}

    async def describe(self, module: ModuleVersion) -> str:
        """A version that is held back, and until when."""
        return f"{module} {await self._how_long(module)}"

    async def _how_long(self, module: ModuleVersion) -> str:
        day = (await self.age(module)).day
        return "because its age is unknown" if day is None else f"until {self._end(day)}"

    async def refusal(self, name: str, newest: ModuleVersion) -> AllTooYoung:
        """The failure of the request `name` about a module that has only young versions, the latest `newest`."""
        hidden = f"the newest, {newest}, is hidden {await self._how_long(newest)}"
        hint = f"the cooldown setting ({self._days}d) hides all versions; {hidden}"
        advice = f"to use it now, request the exact version with `go get {newest}`"
        return AllTooYoung(name, FailureVerdict.NOT_FOUND, [], hint, advice)

    async def read_mod(self, module: ModuleVersion) -> bytes:
        """The bytes of its go.mod. Raises FetchFailed and StoreError."""
        return (await self._fetcher.get(FileKey(module, FileKind.MOD))).body or b""

    async def _too_young(self, path: str, ordered: Sequence[str]) -> set[str]:
        """Those of `ordered` that are too young, as far as go could choose them."""
        newest_first = ordered[::-1]
        releases = [version for version in newest_first if not semver.prerelease(version)]
        young: set[str] = set()
        for is_incompatible in (False, True):
            kind = [version for version in releases if version.endswith(INCOMPATIBLE) is is_incompatible]
            young |= await self._young_releases(path, kind)
        # go takes a pre-release only where no release is left.
        highest = {_minor(version): version for version in reversed(releases) if version not in young}
        candidates = [
            version
            for version in newest_first
            if semver.prerelease(version) and semver.compare(version, highest.get(_minor(version), "")) > 0
        ]
        return young | await self._young_first(path, candidates)

    async def _young_releases(self, path: str, newest_first: Sequence[str]) -> set[str]:
        young = await self._young_first(path, newest_first)
        left = [version for version in newest_first if version not in young]
        minors = [list(patches) for _, patches in groupby(left, _minor)][1 : EARLIER + 1]
        late = await gather({patches[0]: partial(self._young_first, path, patches) for patches in minors})
        return young.union(*late.values())

    async def _young_first(self, path: str, versions: Sequence[str]) -> set[str]:
        """The young ones of `versions` down to the first that is old enough, and a few behind it."""
        young: set[str] = set()
        start, count = 0, 1
        while start < min(len(versions), ONE_BY_ONE):
            part = versions[start : start + count]
            is_young = await gather({v: partial(self.is_young, ModuleVersion(path, v)) for v in part})
            young |= {version for version in part if is_young[version]}
            if not all(is_young.values()):
                return young
            start, count = start + count, 2 * count
        low, high = start, len(versions)
        while low < high:
            middle = (low + high) // 2
            if await self.is_young(ModuleVersion(path, versions[middle])):
                low = middle + 1
            else:
                high = middle
        return young.union(versions[start:low])

    async def _day_of_info(self, module: ModuleVersion) -> int | None:
        """The day in its `.info`; None when there is none."""
        if module not in self._times:
            try:
                time = parse_info(await self._read_info(module)).time
            except (FetchFailed, StoreError, MalformedData):
                return None
            if time is None:
                return None
            self._times[module] = parse_time(time).toordinal()
        return self._times[module]

    async def _read_info(self, module: ModuleVersion) -> bytes:
        """From upstream, as a peer might state any time; without one from the store or a peer."""
        try:
            return (await self._upstream.fetch_query(module.path, module.version))[0]
        except SourceError:
            return (await self._fetcher.get(FileKey(module, FileKind.INFO))).body or b""

    def _today(self) -> int:
        return datetime.fromtimestamp(self._clock(), UTC).toordinal()

    def _end(self, day: int) -> str:
        """The first day on which a version of that `day` is listed. A time in the future counts as today."""
        return _date(min(day, self._today()) + self._days + 1)


def _minor(version: str) -> str:
    """`v1.2` of `v1.2.3`."""
    return ".".join(version.split(".")[:2])


def _date(day: int) -> str:
    return datetime.fromordinal(day).date().isoformat()
