"""The files that a member has announced earlier, and that none of its projects needs any longer.

A project that is missing from a catalog may only be hidden, or its node may have forgotten it. So a member says
explicitly which files it has *dropped*, and teammates repeat its last list once it has gone.

The list also names the sets that the member speaks for. A project that an earlier release has forgotten is not among
them, and keeps its files even if another project has dropped the same ones.

The lists follow the prefixes in `Announcement.kept`, where an older node takes them for sets that it does not know.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.protocol.replication.messages import ID_SIZE

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from p2pmods.protocol.replication.messages import Announcement
    from p2pmods.protocol.replication.needs import Need

MAX_DROPPED: Final = 2000  # IDs in all lists of one catalog
MAX_LISTS: Final = 64  # in one catalog
_START: Final = b"dropped:"
_NAME_SIZE: Final = 4  # bytes in a member's name, and in a serial


class Dropped(NamedTuple):
    """A member's list, as of its catalog with this `serial`."""

    serial: int = 0
    ids: tuple[bytes, ...] = ()  # the IDs of sets and the `file_id` of each file, the most important first

    def among(self, needs: Collection[Need]) -> set[Need]:
        ids = set(self.ids)
        return {need for need in needs if file_id(need) in ids} if ids else set()


def file_id(need: Need) -> bytes:
    return hashlib.sha256(need.name.encode()).digest()[:ID_SIZE]


def split_ids(joined: bytes) -> tuple[bytes, ...]:
    return tuple(joined[end - ID_SIZE : end] for end in range(ID_SIZE, len(joined) + 1, ID_SIZE))


def encode_dropped(lists: Mapping[str, Dropped]) -> bytes:
    """Encode the first lists, which are keyed by the member's name. Long ones share the space equally."""
    chosen = sorted(list(lists.items())[:MAX_LISTS], key=lambda item: (len(item[1].ids), item[0]))
    room = MAX_DROPPED
    parts = []
    for index, (member, dropped) in enumerate(chosen):
        ids = dropped.ids[: room // (len(chosen) - index)]
        room -= len(ids)
        parts += [_START, bytes.fromhex(member), dropped.serial.to_bytes(_NAME_SIZE), *ids]
    return b"".join(parts)


def decode_dropped(announcement: Announcement) -> dict[str, Dropped]:
    """Return the lists by the member's name. None can be newer than the announcement that repeats it."""
    lists = {}
    for part in announcement.kept.split(_START)[1 : MAX_LISTS + 1]:
        if ids := split_ids(part):
            serial = min(int.from_bytes(ids[0][_NAME_SIZE:]), announcement.serial)
            lists[ids[0][:_NAME_SIZE].hex()] = Dropped(serial, ids[1 : MAX_DROPPED + 1])
    return lists


def kept_prefixes(announcement: Announcement) -> tuple[bytes, ...]:
    """Return the prefixes of the sets that the member has completely."""
    return split_ids(announcement.kept.partition(_START)[0])
