"""The catalogs of one team: for each member, the sets of files that its projects need and the sets that it keeps.

A member signs its own catalog, and every teammate stores it and passes it on, so it outlives the member's absence.
A catalog is accepted only together with all of its sets, and until then the previous one stays. Sets are identified
by their contents, so two members with the same project announce the same set.

A catalog's serial is the time of its signing. If that is too long ago or in the future, this node's clock may be the
wrong one, so the catalog is set aside instead of being forgotten. Any current catalog of its member replaces it.
"""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass, field
from itertools import islice
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.identity.key import check_signature, node_id, public_key_from_id, sign
from p2pmods.protocol.replication.dropped import kept_prefixes
from p2pmods.protocol.replication.messages import (
    ID_SIZE,
    MAX_KEPT_SETS,
    MAX_MEMBERS,
    MAX_SETS,
    Announcement,
    Catalog,
    CatalogList,
    CatalogVersion,
    Cursor,
    SetSummary,
)
from p2pmods.protocol.replication.needs import MAX_NEEDS, set_digest
from p2pmods.protocol.wire.codec import encode_part, evolve

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.protocol.replication.needs import Need

CATALOG_TTL: Final = 30 * 86400  # seconds after its signing for which a catalog is valid
RENEW_INTERVAL: Final = 86400  # seconds after which an unchanged catalog is signed again
MAX_CLOCK_ERROR: Final = 86400  # seconds by which a member's clock may be ahead
# The quotas, in files. The first of each pair counts a file once for every set that has it, and the second only once.
MEMBER_QUOTA: Final = 250_000, 100_000
TEAM_QUOTA: Final = 2_000_000, 400_000
FILE_OVERHEAD: Final = 4096  # bytes that a file takes besides its contents
MAX_SEARCHED_SETS: Final = 8  # sets with a version whose keepers are looked up; a popular one is in hundreds
_DOMAIN: Final = "catalog"


def disk_space(needs: Collection[Need]) -> int:
    """Return the bytes that copies of these files take."""
    return sum(map(attrgetter("size"), needs)) + FILE_OVERHEAD * len(needs)


@dataclass(frozen=True, slots=True)
class ProjectSet:
    """The files that one project needs, sorted by name.

    A node keeps every teammate's sets in memory, and a hash table would take several times as much as the tuple.
    """

    digest: bytes
    needs: tuple[Need, ...] = field(compare=False, repr=False)

    @classmethod
    def of(cls, needs: Iterable[Need]) -> ProjectSet:
        ordered = tuple(sorted(set(needs)))
        return cls(set_digest(ordered), ordered)

    def lists(self, name: str) -> bool:
        """Return whether the set has the file with this `Need.name`."""
        index = bisect_left(self.needs, (name,))
        return index < len(self.needs) and self.needs[index].name == name

    @property
    def prefix(self) -> bytes:
        """The name of this set in `Announcement.kept`."""
        return self.digest[:ID_SIZE]


def fits(sets: Collection[ProjectSet], quota: tuple[int, int]) -> bool:
    """Return whether `sets` are within MEMBER_QUOTA or TEAM_QUOTA."""
    total = sum(len(item.needs) for item in sets)
    return total <= quota[1] or (
        total <= quota[0] and len(frozenset[object]().union(*(item.needs for item in sets))) <= quota[1]
    )


def within_quota(sets: Mapping[bytes, ProjectSet]) -> dict[bytes, ProjectSet]:
    """Return those of a member's sets, by ID, that its teammates will accept. The first ones have priority."""
    chosen = [item for item in sets.items() if 0 < len(item[1].needs) <= MAX_NEEDS][:MAX_SETS]
    while not fits([item for _, item in chosen], MEMBER_QUOTA):
        del chosen[len(chosen) * 9 // 10 :]
    return dict(chosen)


class Catalogs:
    """The newest catalog of each member of the team `team`, and their sets.

    `members` has the current catalogs, and `expired` those that are set aside, which are not passed on. These and
    their sets are replaced rather than changed, so another thread may read them. `epoch` is random. In all methods,
    `now` is Unix time.
    """

    def __init__(self, team: str, epoch: bytes) -> None:
        self.team = team
        self.members: Mapping[str, Catalog] = {}
        self.sets: Mapping[bytes, ProjectSet] = {}
        self.expired: Mapping[str, Catalog] = {}
        self.expired_sets: Mapping[bytes, ProjectSet] = {}
        self.cursor = Cursor(epoch, 0)
        self._changed_at: dict[str, int] = {}

    def changes_since(self, cursor: Cursor) -> CatalogList:
        """Return the response to ListCatalogs."""
        after = cursor.position if cursor.epoch == self.cursor.epoch else 0
        changed = (catalog.announcement for node, catalog in self.members.items() if self._changed_at[node] > after)
        return CatalogList(self.cursor, tuple(CatalogVersion(item.node, item.serial) for item in changed))

    def holders(self, module: ModuleVersion) -> list[str]:
        """Return members that announce or keep a set with this version's zip or, if no set has that, its `.mod`."""
        for name in (f"{module}.zip", f"{module}.mod"):
            if found := list(islice((item for item in self.sets.values() if item.lists(name)), MAX_SEARCHED_SETS)):
                digests = {item.digest for item in found}
                return [
                    node
                    for node, catalog in self.members.items()
                    if any(item.prefix in catalog.announcement.kept for item in found)
                    or not digests.isdisjoint(summary.digest for summary in catalog.announcement.sets)
                ]
        return []

    def wants(self, node: str, serial: int, *, now: float) -> bool:
        """Return whether a catalog with this serial would be news."""
        if not _is_current(serial, now):
            return False
        known = self.members.get(node) or self.expired.get(node)
        if known is None:
            return len(self.members) < MAX_MEMBERS
        return serial > known.announcement.serial or not _is_current(known.announcement.serial, now)

    def check(self, catalog: Catalog) -> None:
        """Check what can be checked before the catalog's sets are downloaded. Raises MalformedData."""
        announcement = catalog.announcement
        check_signature(public_key_from_id(announcement.node), _DOMAIN, encode_part(announcement), catalog.signature)
        if announcement.team != self.team:
            raise MalformedData("catalog", "it is for another team")
        if sum(summary.count for summary in announcement.sets) > MEMBER_QUOTA[0]:
            raise MalformedData("catalog", "its member has announced too many files")

    def add(self, catalog: Catalog, new_sets: Iterable[ProjectSet], *, now: float) -> None:
        """Accept a catalog that has passed `check`, with the sets that were unknown. Raises MalformedData."""
        announcement, new_sets = catalog.announcement, tuple(new_sets)
        if not self.wants(announcement.node, announcement.serial, now=now):
            return
        members = {**self.members, announcement.node: catalog}
        try:
            sets = _sets_of(members, {**self.sets, **{item.digest: item for item in new_sets}})
        except KeyError:
            raise MalformedData("catalog", "one of its sets is missing") from None
        if not fits({sets[summary.digest] for summary in announcement.sets}, MEMBER_QUOTA):
            raise MalformedData("catalog", "its member has announced too many files")
        if new_sets and not fits(sets.values(), TEAM_QUOTA):
            raise MalformedData("catalog", "the team has announced too many files")
        self._replace(announcement.node, members, sets)

    def announce(
        self,
        key: Ed25519PrivateKey,
        tag: str,
        platform: str,
        sets: Mapping[bytes, ProjectSet],
        kept: Iterable[ProjectSet],
        *,
        now: float,
        dropped: bytes = b"",
    ) -> None:
        """Sign this node's catalog if it has changed or is due. `sets` is a result of `within_quota`."""
        summaries = tuple(SetSummary(name, item.digest, len(item.needs)) for name, item in sorted(sets.items()))
        prefixes = b"".join(sorted({item.prefix for item in kept})[: MAX_KEPT_SETS - len(dropped) // ID_SIZE])
        new = Announcement(node_id(key), self.team, tag, int(now), platform, summaries, prefixes + dropped)
        known = self.members.get(new.node) or self.expired.get(new.node)
        if known is not None and _is_current(known.announcement.serial, now):
            old = known.announcement
            if evolve(new, serial=old.serial) == old and now < old.serial + RENEW_INTERVAL:
                return
            new = evolve(new, serial=max(new.serial, old.serial + 1))
        elif known is None and len(self.members) >= MAX_MEMBERS:
            return
        members = {**self.members, new.node: Catalog(new, sign(key, _DOMAIN, encode_part(new)))}
        known_sets = {**{item.digest: item for item in sets.values()}, **self.sets}
        self._replace(new.node, members, _sets_of(members, known_sets))

    def restore(self, catalogs: Iterable[Catalog], sets: Iterable[ProjectSet]) -> None:
        """Add the catalogs that this node had accepted before it stopped. Raises KeyError if a set is missing."""
        members = {catalog.announcement.node: catalog for catalog in catalogs}
        known = _sets_of(members, {item.digest: item for item in sets})
        for node in members:
            self._replace(node, members, known)

    def expire(self, is_member: Callable[[str], bool] = lambda _node: True, *, now: float) -> None:
        """Set aside the catalogs that are not current, and bring back those that are. Forget former members."""
        known = {node: item for node, item in {**self.expired, **self.members}.items() if is_member(node)}
        members = {node: item for node, item in known.items() if _is_current(item.announcement.serial, now)}
        expired = {node: item for node, item in known.items() if node not in members}
        if members.keys() == self.members.keys() and expired.keys() == self.expired.keys():
            return
        sets = {**self.expired_sets, **self.sets}
        self.expired, self.expired_sets = expired, _sets_of(expired, sets)
        self.members, self.sets = members, _sets_of(members, sets)
        self.cursor = Cursor(self.cursor.epoch, self.cursor.position + 1)
        self._changed_at = {node: self._changed_at.get(node, self.cursor.position) for node in members}

    def _replace(self, node: str, members: Mapping[str, Catalog], sets: Mapping[bytes, ProjectSet]) -> None:
        self.members, self.sets = members, sets
        self.cursor = Cursor(self.cursor.epoch, self.cursor.position + 1)
        self._changed_at[node] = self.cursor.position
        self._trim_expired()

    def _trim_expired(self) -> None:
        """Forget the expired catalogs that were replaced, and the oldest ones that exceed the team's quota."""
        kept = [(node, item) for node, item in self.expired.items() if node not in self.members]
        kept.sort(key=lambda entry: -entry[1].announcement.serial)
        del kept[MAX_MEMBERS - len(self.members) :]
        while kept and not fits({**_sets_of(dict(kept), self.expired_sets), **self.sets}.values(), TEAM_QUOTA):
            del kept[len(kept) * 9 // 10 :]
        if len(kept) < len(self.expired):
            self.expired = dict(kept)
            self.expired_sets = _sets_of(self.expired, self.expired_sets)


def _is_current(serial: int, now: float) -> bool:
    return now - CATALOG_TTL < serial < now + MAX_CLOCK_ERROR


def _sets_of(members: Mapping[str, Catalog], sets: Mapping[bytes, ProjectSet]) -> dict[bytes, ProjectSet]:
    """Return the sets that some member has announced. Raises KeyError if one is not in `sets`."""
    return {item.digest: sets[item.digest] for catalog in members.values() for item in catalog.announcement.sets}


def keepers(members: Mapping[str, Catalog], tag: str) -> dict[bytes, set[str]]:
    """Return the members that claim to have each set completely, by the set's prefix.

    Claims from before the team's secret was rotated do not count, because their member may have been revoked.
    """
    found: dict[bytes, set[str]] = {}
    for node, catalog in members.items():
        for prefix in kept_prefixes(catalog.announcement) if catalog.announcement.tag == tag else ():
            found.setdefault(prefix, set()).add(node)
    return found
