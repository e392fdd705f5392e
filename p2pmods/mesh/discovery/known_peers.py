"""The addresses at which this node has met the members of a swarm, and the file that keeps them between runs."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, NamedTuple

import structlog

from p2pmods.base.errors import MalformedData, StoreError
from p2pmods.base.system.files import open_for_reading
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.protocol.identity.records import MAX_ENDPOINTS, Endpoint
from p2pmods.protocol.membership.messages import MAX_ROSTER, check_node_id
from p2pmods.protocol.wire.codec import at_most, checked, decode_part, encode_part, part
from p2pmods.store.datadir import fs
from p2pmods.store.datadir.layout import Layout

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path

MAX_MEMBERS: Final = MAX_ROSTER
_MAX_FILE_SIZE: Final = 512 * MAX_MEMBERS  # bytes; enough for members that have only IPv6 addresses
_DIRECTORY: Final = DeclaredFile.MEMBERS.file_name
_TAG: Final = re.compile(r"[a-z0-9]{1,64}")

log = structlog.get_logger()


@part
class KnownPeer:
    """A node of the swarm and the addresses at which it was met, newest first."""

    node_id: str = checked(check_node_id)
    endpoints: tuple[Endpoint, ...] = checked(at_most(MAX_ENDPOINTS))


class KnownAddress(NamedTuple):
    """One address of a member. `age` is the number of other addresses at which it has been met since."""

    node_id: str
    endpoint: Endpoint
    age: int


class MemberAddresses:
    """The list that discovery both dials and saves. `members` are ordered newest first."""

    def __init__(self, members: tuple[KnownPeer, ...]) -> None:
        self._endpoints: BoundedDict[str, tuple[Endpoint, ...]] = BoundedDict(MAX_MEMBERS)  # oldest first
        for member in reversed(members):
            self.met(member.node_id, member.endpoints)

    def __len__(self) -> int:
        return len(self._endpoints)

    def met(self, node_id: str, endpoints: Iterable[Endpoint] = ()) -> bool:
        """Make this member and these addresses of it the newest. Return whether any of the addresses is new."""
        before = self._endpoints.get(node_id, ())
        merged = tuple(dict.fromkeys([*endpoints, *before]))[:MAX_ENDPOINTS]
        if merged:
            self._endpoints[node_id] = merged
        return set(merged) != set(before)

    def members(self) -> list[KnownPeer]:
        """Return the members, newest first."""
        return [KnownPeer(node_id, endpoints) for node_id, endpoints in reversed(self._endpoints.items())]

    def occupied(self, is_at: Callable[[str, str], bool]) -> set[tuple[str, int]]:
        """Return the newest host and port of each member for which `is_at(member, host)` is true."""
        return {(last.host, last.port) for node, (last, *_) in self._endpoints.items() if is_at(node, last.host)}

    def likeliest(self, is_wanted: Callable[[str], bool]) -> list[KnownAddress]:
        """Return the wanted members' addresses. A recent member's second one precedes a long absent one's first."""
        ranked = [
            (rank * (age + 1), KnownAddress(node_id, endpoint, age))
            for rank, node_id in enumerate(filter(is_wanted, reversed(self._endpoints)), start=1)
            for age, endpoint in enumerate(self._endpoints[node_id])
        ]
        return [known for _, known in sorted(ranked, key=lambda item: item[0])]


@part
class _KnownPeersFile:
    """The contents of the file."""

    members: tuple[KnownPeer, ...] = checked(at_most(MAX_MEMBERS))


class KnownPeers:
    """One swarm's file of known peers, in the data directory. Its addresses are never dialed for another swarm.

    `tag` is the swarm's `discovery_tag`.
    """

    def __init__(self, data: Path, tag: str) -> None:
        if not _TAG.fullmatch(tag):
            raise ValueError(f"invalid discovery tag {tag!r}")
        self._layout = Layout(data)
        self._tag = tag

    @property
    def path(self) -> Path:
        return self._layout.data / _DIRECTORY / self._tag

    def read(self) -> tuple[KnownPeer, ...]:
        """Return the saved peers, newest first, or nothing if the file is missing or damaged."""
        try:
            with open_for_reading(self.path) as file:
                return decode_part(_KnownPeersFile, file.read(_MAX_FILE_SIZE + 1), _MAX_FILE_SIZE).members
        except FileNotFoundError:
            return ()
        except (OSError, MalformedData) as error:
            log.warning("failed to read saved peer addresses; ignoring them", file=str(self.path), reason=str(error))
            return ()

    def write(self, members: Iterable[KnownPeer]) -> None:
        """Replace the saved peers with the first MAX_MEMBERS of `members`. Raise StoreError on failure."""
        data = encode_part(_KnownPeersFile(tuple(members)[:MAX_MEMBERS]))
        with fs.as_store_error("write", self.path):
            fs.make_directories(self._layout.data, self.path.parent)
            fs.write_atomic(self.path, data, scratch=self._layout.tmp, is_synced=False)


def save_or_log(remembered: KnownPeers, members: Iterable[KnownPeer]) -> bool:
    """Save `members`, and return whether that worked. The node works without the file."""
    try:
        remembered.write(members)
    except StoreError as error:
        log.warning("failed to save peer addresses", reason=str(error))
        return False
    return True
