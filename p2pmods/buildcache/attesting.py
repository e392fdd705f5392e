"""Selects the packages of a build that this node may sign.

A package qualifies if it and all of its dependencies have a known origin and unmodified source, and if its archive
is portable. The origin is known if the package was downloaded from a teammate, if the node saw an ordinary command
compile it, or if the node compiled it again and got the same bytes. Dependencies matter because the compiler inlines
their code.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import structlog
import trio

from p2pmods.buildcache.source_checks import SourceChecker, Verdict
from p2pmods.errors import UserError
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from p2pmods.buildcache.builds import Build, Listing, Package
    from p2pmods.buildcache.index import CompiledIndex
    from p2pmods.buildcache.limits import CompiledLimits
    from p2pmods.buildcache.provenance import BuildHistory

log = structlog.get_logger()


class Attester:
    """Applies these rules, and remembers which archives it could reproduce."""

    def __init__(self, index: CompiledIndex, history: BuildHistory, limits: CompiledLimits) -> None:
        self._index = index
        self._history = history
        self._is_reproducible: BoundedDict[bytes, bool] = BoundedDict(limits.own)  # by the archive's hash
        self._recompiling = trio.Lock()

    async def select(
        self, build: Build, listing: Listing, *, may_recompile: bool, in_background: bool
    ) -> list[Package]:
        """Return the packages that may be signed. Raises StoreError."""
        rows = await trio.to_thread.run_sync(self._index.own, [one.compiled.action for one in listing.packages])
        signed = {row.compiled.output for row in rows}
        was_seen = self._history.witness(build.cache)
        new = [one for one in listing.packages if not one.is_taken and one.compiled.output not in signed]
        unobserved = await trio.to_thread.run_sync(lambda: {one.name for one in new if not was_seen(one.entry)})
        # A cgo package is never signed, so it is compiled again only for the sake of an importer.
        needed = listing.with_dependencies([one for one in new if not one.uses_cgo])
        doubtful = [one for one in needed if one.name in unobserved]
        if doubtful and may_recompile:
            async with self._recompiling:
                await self._reproduce(build, listing, doubtful, in_background=in_background)
        unknown = {
            one.name for one in new if one.name in unobserved and not self._is_reproducible.get(one.entry.output)
        }
        return await trio.to_thread.run_sync(_eligible, build, listing, signed, unknown)

    async def _reproduce(
        self, build: Build, listing: Listing, doubtful: Sequence[Package], *, in_background: bool
    ) -> None:
        packages = [one for one in doubtful if one.entry.output not in self._is_reproducible]
        if not packages:
            return
        log.info("recompiling packages that the node did not see being compiled", count=len(packages))
        try:
            async with build.recompiled(listing, packages, in_background=in_background) as cache:
                entries = await trio.to_thread.run_sync(lambda: [cache.entry(one.entry.action) for one in packages])
        except UserError as error:
            log.warning("failed to recompile packages; they will not be shared", reason=str(error))
            return
        for package, entry in zip(packages, entries, strict=True):
            self._is_reproducible[package.entry.output] = entry is not None and entry.output == package.entry.output


def _eligible(build: Build, listing: Listing, signed: Collection[bytes], unknown: Collection[str]) -> list[Package]:
    """Return the packages that are `signed` already, and those that now qualify. This blocks."""
    checker, excluded, eligible = SourceChecker(build, build.cache), {*unknown, *listing.missing}, []
    for package in listing.packages:
        if package.is_taken:
            continue
        if package.compiled.output in signed:
            eligible.append(package)
            continue
        is_excluded = not excluded.isdisjoint([package.name, *package.imports])
        if (verdict := Verdict.MODIFIED if is_excluded else checker.check(package)) is Verdict.MODIFIED:
            excluded.add(package.name)
        elif verdict is Verdict.PORTABLE:
            eligible.append(package)
    return eligible
