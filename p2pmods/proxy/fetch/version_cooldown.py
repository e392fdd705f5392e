"""Implements the `cooldown` setting, which hides new versions from version lists and `@latest`.

A version's age is that of its record in the checksum database, which nobody can backdate. `sumdb.growth` dates a
record from the tree heads that this node has seen. Until the node has a tree head as old as the cooldown, it uses the
time in `.info` instead, although the publisher can choose that time. A version with no record or an unknown time
counts as too young.

A list may have 20,000 versions, so the node looks up only those that `go` could choose: from the newest down to the
first that is old enough, and the newest patches of a few earlier minor versions, because a patch to an old
minor version may be recent.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.singleflight import gather
from p2pmods.base.errors import FailureVerdict, MalformedData, SourceError, StoreError, SumdbError
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.go.gomod import semver
from p2pmods.go.gomod.info import parse_info, parse_time
from p2pmods.go.gomod.module import FileKind, ModuleVersion
from p2pmods.go.gomod.paths import is_toolchain
from p2pmods.go.gomod.version_list import latest
from p2pmods.go.gomod.version_query import INCOMPATIBLE, prefer_compatible, without_retracted
from p2pmods.proxy.ingest.fetch_result import FetchFailed

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from p2pmods.base.reports.modules import CooldownReport
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.proxy.fetch.fetcher import Fetcher
    from p2pmods.proxy.fetch.limits import SearchLimits
    from p2pmods.sources.sumdb_client.interface import Proof, SumdbClient
    from p2pmods.sources.upstream.goproxy_list import Upstream

# How many minor versions below the newest visible one are also checked for recent patches.
MAX_EARLIER_MINORS: Final = 3
# How many young versions are checked individually before switching to a binary search.
MAX_LINEAR_SEARCH: Final = 255
MAX_CACHED_DATES: Final = 10_000  # The maximum number of `.info` dates to remember.


@dataclass(frozen=True, slots=True)
class Age:
    """What is known about the age of a version."""

    # The first day (UTC, as `date.toordinal`) by whose end the version is known to have existed, or None.
    day: int | None
    # The number of the checksum record that shows this, or None if the day comes from `.info`.
    record: int | None = None


class AllTooYoung(FetchFailed):
    """The cooldown hides every version of a module.

    The verdict is "not found", so that `go get -u` keeps the version that it has.
    """

    @property
    def policy(self) -> str:
        return "cooldown"


class Cooldown:
    """Decides which versions are too young to be listed.

    `setting` returns the days, with 0 for off, and the team's policy that they come from, if any. `clock` returns
    Unix time. Private modules, which teammates write, and Go toolchains are exempt.
    """

    def __init__(
        self,
        setting: Callable[[], tuple[int, str]],
        sumdb: SumdbClient,
        fetcher: Fetcher,
        upstream: Upstream,
        *,
        privacy: Privacy,
        clock: Callable[[], float],
        limits: SearchLimits,
    ) -> None:
        self._limits = limits
        self._setting = setting
        self._sumdb = sumdb
        self._fetcher = fetcher
        self._upstream = upstream
        self._privacy = privacy
        self._clock = clock
        self._info_days: BoundedDict[ModuleVersion, int] = BoundedDict(MAX_CACHED_DATES)

    @property
    def _days(self) -> int:
        return self._setting()[0]

    def covers(self, path: str) -> bool:
        """Return whether the cooldown applies to the module `path`."""
        return self._days > 0 and not is_toolchain(path) and self._privacy.counts_as_public(path)

    async def old_enough(self, path: str, versions: Sequence[str]) -> list[str]:
        """Return those of `versions`, which are in semver order, that `go` may choose. The result may be empty."""
        return await self.without(path, versions, await self._too_young(path, versions))

    async def without(self, path: str, versions: Sequence[str], hidden: Collection[str]) -> list[str]:
        """Return `versions`, which are in semver order, without the `hidden` ones.

        If the latest version is hidden, `go` does not read the retractions in its go.mod, so the versions that it
        retracts are left out too.
        """
        remaining = [version for version in versions if version not in hidden]
        if remaining and hidden:
            try:
                highest = latest(await prefer_compatible(path, list(versions), self.read_mod))
                if highest is not None and highest in hidden:
                    return await without_retracted(path, highest, remaining, self.read_mod)
            except (FetchFailed, StoreError, MalformedData):
                pass  # `go` also treats an unreadable go.mod as having no retractions
        return remaining

    async def is_young(self, module: ModuleVersion) -> bool:
        """Return whether the cooldown hides this version."""
        day = (await self.age(module)).day
        return day is None or self._today() <= day + self._days

    async def age(self, module: ModuleVersion) -> Age:
        """Determine the age of a version, from the checksum database or else from its `.info` file."""
        growth, today = self._sumdb.growth, self._today()
        oldest = growth.first_day(0, today=today)
        with trio.move_on_after(self._limits.age_timeout):
            if oldest is None or today <= oldest + self._days or self._privacy.is_unchecked(module.path):
                return Age(await self._info_day(module))
            try:
                record = (self._sumdb.cached_proof(module) or await self._prove(module)).record_id
            except (SourceError, SumdbError):
                return Age(None)
            return Age(self._sumdb.growth.first_day(record, today=today), record)
        return Age(None)

    async def _prove(self, module: ModuleVersion) -> Proof:
        """Look up a version for the calling command, to which the patterns of other commands do not apply."""
        privacy = self._privacy
        if privacy.may_ask_sumdb(module.path):
            return await self._sumdb.prove(module)
        with privacy.forwarding_lookup(module.path, privacy.may_forward_lookup):
            return await self._sumdb.prove(module)

    async def report(self, module: ModuleVersion) -> CooldownReport | None:
        """Return `cooldown` of `why --json`, or None if the version is not hidden or its age is unknown."""
        age = await self.age(module) if self.covers(module.path) else Age(None)
        if age.day is None or self._today() > age.day + self._days:
            return None
        return {
            "days": self._days,
            "until": self._visible_from(age.day),
            "since": _date(age.day),
            "record": age.record,
        }

    async def describe(self, module: ModuleVersion) -> str:
        """Return a phrase that names a hidden version and says until when it is hidden."""
        return f"{module} {await self._describe_duration(module)}"

    async def _describe_duration(self, module: ModuleVersion) -> str:
        day = (await self.age(module)).day
        return "because its age is unknown" if day is None else f"until {self._visible_from(day)}"

    async def refusal(self, name: str, newest: ModuleVersion) -> AllTooYoung:
        """Return the error for the request `name` when all versions, up to `newest`, are hidden."""
        hidden = f"the newest, {newest}, is hidden {await self._describe_duration(newest)}"
        days, policy = self._setting()
        source = f"{days}d, from {policy}" if policy else f"{days}d"
        reason = f"the cooldown setting ({source}) hides all versions; {hidden}"
        advice = f"to use it now, request the exact version with `go get {newest}`"
        return AllTooYoung(name, FailureVerdict.NOT_FOUND, [], reason, advice)

    async def read_mod(self, module: ModuleVersion) -> bytes:
        """Return the version's go.mod. Raises FetchFailed and StoreError."""
        return await self._fetcher.read(module, FileKind.MOD)

    async def _too_young(self, path: str, ordered: Sequence[str]) -> set[str]:
        """Return the versions in `ordered` that are too young, checking only those that `go` could choose."""
        newest_first = ordered[::-1]
        releases = [version for version in newest_first if not semver.prerelease(version)]
        young: set[str] = set()
        for is_incompatible in (False, True):
            group = [version for version in releases if version.endswith(INCOMPATIBLE) is is_incompatible]
            young |= await self._young_releases(path, group)
        # `go` chooses a pre-release only if no release is left.
        highest = {_minor(version): version for version in reversed(releases) if version not in young}
        candidates = [
            version
            for version in newest_first
            if semver.prerelease(version) and semver.compare(version, highest.get(_minor(version), "")) > 0
        ]
        return young | await self._leading_young(path, candidates)

    async def _young_releases(self, path: str, newest_first: Sequence[str]) -> set[str]:
        young = await self._leading_young(path, newest_first)
        remaining = [version for version in newest_first if version not in young]
        minors = [list(patches) for _, patches in groupby(remaining, _minor)][1 : MAX_EARLIER_MINORS + 1]
        young_patches = await gather({patches[0]: partial(self._leading_young, path, patches) for patches in minors})
        return young.union(*young_patches.values())

    async def _leading_young(self, path: str, versions: Sequence[str]) -> set[str]:
        """Return the young versions at the start of `versions`, up to the first one that is old enough.

        Versions are checked in batches of doubling size, so the result may include a few young ones after that.
        """
        young: set[str] = set()
        start, count = 0, 1
        while start < min(len(versions), MAX_LINEAR_SEARCH):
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

    async def _info_day(self, module: ModuleVersion) -> int | None:
        """Return the day in the version's `.info` file, or None if it is unavailable or has no time."""
        if module not in self._info_days:
            try:
                time = parse_info(await self._read_info(module)).known_time
            except (FetchFailed, StoreError, MalformedData):
                return None
            if time is None:
                return None
            self._info_days[module] = parse_time(time).toordinal()
        return self._info_days[module]

    async def _read_info(self, module: ModuleVersion) -> bytes:
        """Return the `.info` file from the upstream, because a peer could claim any time.

        Falls back to the store or a peer if the upstream fails.
        """
        try:
            return (await self._upstream.fetch_query(module.path, module.version))[0]
        except SourceError:
            return await self._fetcher.read(module, FileKind.INFO)

    def _today(self) -> int:
        return datetime.fromtimestamp(self._clock(), UTC).toordinal()

    def _visible_from(self, day: int) -> str:
        """Return the date on which a version published on `day` becomes visible. A future day counts as today."""
        return _date(min(day, self._today()) + self._days + 1)


def _minor(version: str) -> str:
    """Return the major and minor part of a version, such as `v1.2` for `v1.2.3`."""
    return ".".join(version.split(".")[:2])


def _date(day: int) -> str:
    return datetime.fromordinal(day).date().isoformat()
