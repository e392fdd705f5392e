"""Counts files and bytes sent to, or received from, each peer."""

from __future__ import annotations

from typing import Final

from p2pmods.store.types import FileTraffic
from p2pmods.util.bounded_dict import BoundedDict

MAX_PEERS: Final = 1024  # counted; the longest idle is dropped


class ByteCounts:
    """Counts for one direction since the start, by node id: complete files, and bytes of incomplete ones too."""

    def __init__(self) -> None:
        self.total = FileTraffic()  # dropped peers included
        self._peers: BoundedDict[str, FileTraffic] = BoundedDict(MAX_PEERS)
        self._newest: BoundedDict[str, str] = BoundedDict(MAX_PEERS)

    def add(self, node: str, size: int, files: int = 0, *, module: str = "") -> None:
        """Add `size` bytes of `module` (`PATH@VERSION`), and `files` complete files."""
        if module:
            self._newest[node] = module
        more = FileTraffic(files, size)
        self.total += more
        self._peers[node] = self.of(node) + more

    def of(self, node: str) -> FileTraffic:
        """The counts of one peer, zero if unknown."""
        return self._peers.get(node, FileTraffic())

    def nodes(self) -> set[str]:
        """The peers with any bytes."""
        return {node for node, traffic in self._peers.items() if traffic.bytes}

    def newest(self, node: str) -> str | None:
        """The module version whose bytes were counted last for this peer."""
        return self._newest.get(node)
