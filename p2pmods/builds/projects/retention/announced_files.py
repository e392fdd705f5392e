"""Remembers what this machine has announced to a team, so that it can later say which of those files it has dropped.

Teammates keep protecting a project that merely disappears from a catalog, so its member must release the files
explicitly (see `protocol/replication/dropped.py`). It may name only files that the team has already heard of, because
any other may belong to a hidden project.
"""

from __future__ import annotations

from itertools import chain, zip_longest
from typing import TYPE_CHECKING, NamedTuple

from p2pmods.go.gomod.paths import is_toolchain
from p2pmods.protocol.replication.dropped import MAX_DROPPED, Dropped, file_id
from p2pmods.protocol.replication.needs import Need

if TYPE_CHECKING:
    from collections.abc import Container, Mapping


class AnnouncedFiles(NamedTuple):
    """The files that this machine has announced to one team, now or earlier."""

    needed: frozenset[Need] = frozenset()  # those that one of its projects still protects
    dropped: tuple[Need, ...] = ()  # the others: private files, then zips, and of each kind the latest first
    sets: tuple[bytes, ...] = ()  # the IDs of the sets to which `dropped` applies, the latest first

    def to_announce(self, needed_again: Container[str]) -> Dropped:
        files = [file_id(need) for need in self.dropped if need.name not in needed_again]
        if not files:
            return Dropped()
        in_turns = chain.from_iterable(zip_longest(self.sets, files))  # The list may be cut short.
        return Dropped(ids=tuple(filter(None, in_turns)))

    def updated(
        self, catalog: Mapping[bytes, tuple[Need, ...]], *, protected: Container[str], recorded: Container[str]
    ) -> AnnouncedFiles:
        """Add the sets in this machine's `catalog`, and drop the files that its projects no longer protect.

        `recorded` has the names of the files that the record of needs is known to have had. A catalog can outlive a
        lost record, and nothing shows whether its other files are still needed. So they are never dropped.
        """
        in_catalog = set[Need]().union(*catalog.values())
        unrecorded = {need for need in in_catalog if need.name not in recorded}
        new = sorted(in_catalog - unrecorded - self.needed)
        files = {need.name: need for need in (*new, *self.needed)}
        needed = {name: need for name, need in files.items() if name in protected}

        already_dropped = {need.name for need in self.dropped}
        dropped = [files[name] for name in sorted(files.keys() - needed.keys() - already_dropped)]
        dropped += [need for need in self.dropped if need.name not in needed]
        dropped.sort(key=_importance)

        sets = dict.fromkeys((*_sets_without(catalog, unrecorded), *self.sets))
        return AnnouncedFiles(
            needed=frozenset(needed.values()),
            dropped=tuple(dropped[:MAX_DROPPED]),
            sets=tuple(sets)[: MAX_DROPPED // 2],
        )


def _importance(need: Need) -> int:
    """Order private files first, then public zips, and then public go.mod files."""
    if need.h1:
        return 0
    return 1 if need.is_zip else 2


def _sets_without(catalog: Mapping[bytes, tuple[Need, ...]], unrecorded: set[Need]) -> list[bytes]:
    """Return the IDs of the sets whose projects the record has had. It lacks other platforms' toolchains anyway."""
    zips = {need for need in unrecorded if need.is_zip and not is_toolchain(need.path)}
    if not zips:
        return list(catalog)
    return [name for name, needs in catalog.items() if zips.isdisjoint(needs)]
