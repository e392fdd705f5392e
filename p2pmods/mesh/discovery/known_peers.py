"""Saves members and their addresses between runs, in one file per swarm."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import attrs
import structlog

from p2pmods.base.errors import MalformedData, StoreError
from p2pmods.base.system.files import open_for_reading
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.protocol.identity.records import MAX_ENDPOINTS, Endpoint
from p2pmods.protocol.membership.messages import check_node_id
from p2pmods.protocol.wire.codec import MAX_MESSAGE, at_most, decode_part, encode_part, part
from p2pmods.store.datadir import fs
from p2pmods.store.datadir.layout import Layout

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

MAX_MEMBERS: Final = 128
_DIRECTORY: Final = DeclaredFile.MEMBERS.file_name
_TAG: Final = re.compile(r"[a-z0-9]{1,64}")

log = structlog.get_logger()


@part
class KnownPeer:
    """A node of the swarm and its last known addresses."""

    node_id: str = attrs.field(validator=check_node_id)
    endpoints: tuple[Endpoint, ...] = attrs.field(validator=at_most(MAX_ENDPOINTS))


@part
class _KnownPeersFile:
    """The contents of the file."""

    members: tuple[KnownPeer, ...] = attrs.field(validator=at_most(MAX_MEMBERS))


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
                return decode_part(_KnownPeersFile, file.read(MAX_MESSAGE + 1)).members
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
