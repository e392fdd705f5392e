"""Counts the files and bytes that were sent to or received from each peer."""

from __future__ import annotations

from typing import Final

from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.store.types import FileTraffic

MAX_PEERS: Final = 1024  # peers that are counted separately; the one idle longest is dropped


class ByteCounts:
    """Traffic in one direction since the start, by node ID. The bytes include those of incomplete files."""

    def __init__(self) -> None:
        self.total = FileTraffic()  # includes peers that were dropped
        self._peers: BoundedDict[str, FileTraffic] = BoundedDict(MAX_PEERS)
        self._latest_module: BoundedDict[str, str] = BoundedDict(MAX_PEERS)

    def add(self, node: str, size: int, files: int = 0, *, module: str = "") -> None:
        """Count `size` bytes of `module` (`PATH@VERSION`) and `files` complete files."""
        if module:
            self._latest_module[node] = module
        added = FileTraffic(files, size)
        self.total += added
        self._peers[node] = self.for_peer(node) + added

    def for_peer(self, node: str) -> FileTraffic:
        """Return the counts for one peer, which are zero if it is unknown."""
        return self._peers.get(node, FileTraffic())

    def nodes(self) -> set[str]:
        """Return the peers for which any bytes were counted."""
        return {node for node, traffic in self._peers.items() if traffic.bytes}

    def latest_module(self, node: str) -> str | None:
        """Return the module version whose bytes were counted most recently for this peer."""
        return self._latest_module.get(node)
