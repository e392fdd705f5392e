"""node.json: the addresses of the node that runs on a data directory, and the token of its control API."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from p2pmods import __version__
from p2pmods.config.secret_files import NODE_FILE
from p2pmods.store.datadir import fs

if TYPE_CHECKING:
    from pathlib import Path


@dataclass(frozen=True, slots=True)
class NodeFile:
    """The content of the file, without the process id. `peer` is `host:port`, None for a node in no swarm."""

    api: str
    peer: str | None
    node_id: str
    token: str


def write_node_file(data: Path, facts: NodeFile) -> None:
    """Write it atomically, readable by its owner only; outside `data` when that disk takes no writes.

    Raises OSError when neither place can be written.
    """
    other = fs.elsewhere(data)
    try:
        _write(data, facts)
    except OSError as error:
        if not fs.takes_no_writes(error):
            raise
        with suppress(FileExistsError):
            other.mkdir(mode=0o700)
        if not fs.is_ours(other):
            raise
        _write(other, facts)
    else:
        _remove_elsewhere(data)


def _write(data: Path, facts: NodeFile) -> None:
    table = {"pid": os.getpid(), "api": facts.api, "peer": facts.peer, "node_id": facts.node_id, "token": facts.token}
    fs.write_whole(data / NODE_FILE, json.dumps({**table, "version": __version__}).encode(), is_synced=False)


def remove_node_file(data: Path) -> None:
    fs.remove(data / NODE_FILE)
    _remove_elsewhere(data)


def _remove_elsewhere(data: Path) -> None:
    other = fs.elsewhere(data)
    if fs.is_ours(other):
        fs.remove(other / NODE_FILE)
        with suppress(OSError):
            other.rmdir()
