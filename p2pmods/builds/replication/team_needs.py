"""Keeps the files of a teammate's projects in the team after that teammate has gone.

A member lists the files that it needs in a catalog, which expires during a long absence. Nobody would then make new
copies, even of private or vanished files that cannot be downloaded again. So each node adds the catalogs to its
record of last needs, which does not expire, and *passes on* the irreplaceable files that it has: it announces them in
its own catalog.

The ID of such a set names the absent member. If that member returns, its own catalog takes over again. Otherwise the
holders would keep each other's copies alive after its projects have moved to other versions.
"""

from __future__ import annotations

import copy
import hashlib
from collections import defaultdict
from typing import TYPE_CHECKING, Final

from p2pmods.builds.projects.retention import needs_record
from p2pmods.builds.projects.retention.announced_files import AnnouncedFiles
from p2pmods.builds.projects.retention.needs_record import ANY_MEMBER, INHERITED, Owner, State
from p2pmods.builds.replication.team import read_catalogs
from p2pmods.protocol.identity.swarm import Swarm
from p2pmods.protocol.replication.catalogs import ProjectSet, keepers
from p2pmods.protocol.replication.dropped import Dropped, decode_dropped, encode_dropped, file_id, kept_prefixes
from p2pmods.protocol.replication.messages import PUBLISHED, REPOSITORIES, USED, passed_on_for, passed_on_id
from p2pmods.protocol.replication.needs import MAX_NEEDS, Need
from p2pmods.store.datadir.identity_file import saved_node_id

if TYPE_CHECKING:
    from collections.abc import Collection, Container, Iterable, Mapping
    from pathlib import Path

    from p2pmods.builds.projects.retention.needs_record import NeedsRecord
    from p2pmods.builds.projects.retention.observation import Observation
    from p2pmods.builds.replication.team import Team
    from p2pmods.config.state.joined_swarms import PrivateSwarm
    from p2pmods.protocol.replication.catalogs import Catalogs
    from p2pmods.protocol.replication.messages import Catalog

MAX_NAMED_MEMBERS: Final = 16  # whose files are passed on in separate sets; those of earlier members share one
_UNREPORTED: Final = ANY_MEMBER  # names the list of passed-on zips that the announcer does not report as vanished


def member_name(node: str) -> str:
    """Return the short name under which the files of the member `node` are recorded and passed on."""
    return hashlib.sha256(node.encode()).hexdigest()[: len(ANY_MEMBER)]


def team_key(name: str, team_id: bytes) -> str:
    """Return a name for a team that differs from that of an earlier team with the same `name`."""
    return f"{name}:{team_id.hex()}"


def present_members(members: Mapping[str, Catalog]) -> set[str]:
    """Return the names of the members that take part in replication. An empty catalog says that one has stopped."""
    return {
        member_name(node) for node, item in members.items() if item.announcement.platform or item.announcement.sets
    }


class TeamNeeds:
    """A snapshot of a team's catalogs on the member `node`. `online` is None if no node is running."""

    def __init__(
        self, swarm: Swarm, team_id: bytes, node: str, catalogs: Catalogs, online: frozenset[str] | None
    ) -> None:
        self.name = swarm.name
        self.key = team_key(swarm.name, team_id)
        self._tag = swarm.discovery_tag
        self._node = node
        self._catalogs = copy.copy(catalogs)
        self._online = online

    @classmethod
    def of(cls, team: Team, online: frozenset[str]) -> TeamNeeds:
        return cls(team.mesh.swarm, team.mesh.team_id, team.mesh.node_id, team.catalogs, online)

    @classmethod
    def read(cls, data: Path, team: PrivateSwarm) -> TeamNeeds:
        """Return the saved catalogs. Blocks."""
        swarm = Swarm(team.name, team.secret)
        return cls(swarm, team.team_id, saved_node_id(data) or "", read_catalogs(data, swarm), None)

    def add_to(self, seen: Observation) -> None:
        """Add the teammates' projects to `seen`."""
        catalogs = self._catalogs
        seen.teams.add(self.key)
        seen.present.update((self.key, member) for member in present_members(catalogs.members))
        seen.expired.update((self.key, member) for member in present_members(catalogs.expired))
        sets = {**catalogs.expired_sets, **catalogs.sets}
        for node, catalog in {**catalogs.expired, **catalogs.members}.items():
            member = member_name(node)
            serial = catalog.announcement.serial
            lists = decode_dropped(catalog.announcement)
            own = lists.pop(member, Dropped())
            if present_members({node: catalog}):
                seen.dropped[self.key, member] = own._replace(serial=serial)
            seen.dropped_secondhand += [((self.key, other), item) for other, item in lists.items()]
            if node == self._node:
                summaries = (item for item in catalog.announcement.sets if item.is_project or item.id == REPOSITORIES)
                seen.announced[self.key] = {item.id: sets[item.digest].needs for item in summaries}
                continue
            for summary in catalog.announcement.sets:
                needs = sets[summary.digest].needs
                if (other := passed_on_for(summary.id)) and other != member:
                    known = lists.get(other, Dropped(serial)).serial  # An older node does not say.
                    files = seen.passed_on.setdefault(Owner(self.key, other, INHERITED), {})
                    files.update({need: max(known, files.get(need, 0)) for need in needs})
                elif summary.id != USED:
                    is_published = summary.id == PUBLISHED or passed_on_for(summary.id) == member
                    owner = Owner(self.key, member, needs_record.PUBLISHED if is_published else summary.id.hex())
                    seen.needs[owner] = seen.needs.get(owner, ()) + needs

    def holders(self, needs: Collection[Need], *, only_online: bool) -> dict[Need, set[str]]:
        """Return the other members that announce or keep each file."""
        members = self._catalogs.members
        by_set = keepers(members, self._tag)
        for node, catalog in members.items():
            for summary in catalog.announcement.sets if catalog.announcement.tag == self._tag else ():
                by_set.setdefault(self._catalogs.sets[summary.digest].prefix, set()).add(node)
        names = {need.name for need in needs}
        by_file: dict[tuple[str, str], set[str]] = defaultdict(set)
        for item in self._catalogs.sets.values():
            for need in item.needs:
                if need.size and need.name in names:
                    by_file[need.name, need.h1].update(by_set.get(item.prefix, ()))
        counted = set(self._online if only_online and self._online is not None else members) - {self._node}
        # A public file is announced without its hash.
        return {need: (by_file[need.name, need.h1] | by_file[need.name, ""]) & counted for need in needs}

    def announced(self) -> set[str]:
        """Return the names of the files of which any member wants copies."""
        return {need.name for item in self._catalogs.sets.values() for need in item.needs if need.size}

    def copied_for_teammates(self) -> set[str]:
        """Return the names of the files that teammates offer, unless this member has said that it keeps none."""
        catalogs = self._catalogs
        own = catalogs.members.get(self._node) or catalogs.expired.get(self._node)
        if own is None or not (own.announcement.platform or kept_prefixes(own.announcement)):
            return set()
        others = [catalog for node, catalog in catalogs.members.items() if node != self._node]
        digests = {summary.digest for catalog in others for summary in catalog.announcement.sets}
        return {need.name for digest in digests for need in catalogs.sets[digest].needs if need.size}

    def claimed_vanished(self, *, only_reported: bool) -> set[str]:
        claims = set[tuple[bytes, Dropped]]()
        for node, catalog in self._catalogs.members.items():
            digests = [summary.digest for summary in catalog.announcement.sets if passed_on_for(summary.id)]
            if digests and node != self._node:
                lists = decode_dropped(catalog.announcement) if only_reported else {}
                claims.update((digest, lists.get(_UNREPORTED, Dropped())) for digest in digests)
        names = set[str]()
        for digest, unreported in claims:
            zips = _public_zips([self._catalogs.sets[digest]])
            names.update(need.name for need in zips - unreported.among(zips))
        return names

    def needs_in(self, record: NeedsRecord) -> set[Need]:
        """Return the needs of the teammates' projects, and those of this machine's that the team knows of."""
        announced = self.announced()
        theirs = (entry.needs for owner, entry in record.entries.items() if owner.team == self.key)
        return {need for need in record.needs if need.name in announced}.union(*theirs)

    def dropped_in(self, record: NeedsRecord) -> set[str]:
        """Return the names of the files that this machine has announced to the team, and has released since."""
        return {need.name for need in record.announced.get(self.key, AnnouncedFiles()).dropped}


def needs_to_pass_on(
    record: NeedsRecord, team: str, members: Mapping[str, Catalog], vanished: Collection[str]
) -> dict[str, set[Need]]:
    """Return the irreplaceable files that each member no longer offers itself. `team` is a `team_key`."""
    present = present_members(members)
    found: dict[str, set[Need]] = {}
    for owner, (needs, state) in record.entries.items():
        if owner.team == team and state is not State.DELISTED:
            chosen = needs if owner.project == INHERITED else select_irreplaceable(needs, vanished)
            is_announced = state is State.SEEN and owner.member in present
            if unoffered := [need for need in chosen if not (is_announced and need.size)]:
                found.setdefault(owner.member, set()).update(unoffered)
    return found


def dropped_to_announce(
    record: NeedsRecord,
    team: str,
    node: str,
    members: Mapping[str, Catalog],
    sets: Mapping[bytes, ProjectSet],
    *,
    reported: Container[str],
) -> bytes:
    """Return the encoded lists of this `node`, which is about to announce `sets`, and of the absent members.

    `reported` has the vanished zips that this node's proxy once had.
    """
    own = member_name(node)
    lists = {}
    if (announced := record.announced.get(team, AnnouncedFiles())).dropped:
        needed = {item for name, item in sets.items() if name != USED and passed_on_for(name) in ("", own)}
        names = {need.name for item in needed for need in item.needs}
        lists[own] = announced.to_announce(names)
    passed_on = _public_zips(item for name, item in sets.items() if passed_on_for(name))
    if unreported := sorted(file_id(need) for need in passed_on if need.name not in reported):
        lists[_UNREPORTED] = Dropped(ids=tuple(unreported))
    present = present_members(members) | {own}
    lists |= {name: item for (key, name), item in record.dropped.items() if key == team and name not in present}
    return encode_dropped(lists)


def _public_zips(sets: Iterable[ProjectSet]) -> set[Need]:
    return {need for item in sets for need in item.needs if need.is_zip and not need.h1}


def select_irreplaceable(needs: Iterable[Need], vanished: Collection[str]) -> list[Need]:
    """Return the announced files that are private or `vanished`, with every go.mod of a vanished zip's module."""
    if not vanished:
        return [need for need in needs if need.h1]
    paths = {Need(name).path for name in vanished}
    return [need for need in needs if need.h1 or (need.name in vanished if need.is_zip else need.path in paths)]


def sets_to_pass_on(needs: Mapping[str, Collection[Need]]) -> dict[bytes, ProjectSet]:
    """Return the sets, by ID, that announce these files of each member. The earliest members come first."""
    by_member = {member: set(files) for member, files in needs.items() if files}
    named = [member for member in by_member if member != ANY_MEMBER]
    for member in named[:-MAX_NAMED_MEMBERS]:
        by_member.setdefault(ANY_MEMBER, set()).update(by_member.pop(member))
    sets = {}
    for member, files in by_member.items():
        ordered = sorted(files)
        for part, start in enumerate(range(0, len(ordered), MAX_NEEDS), 1):
            sets[passed_on_id(member, part)] = ProjectSet.of(ordered[start : start + MAX_NEEDS])
    return sets
