"""Find and stop the parallel nodes of a data directory, which `store/datadir/parallel.py` explains.

They are not in the directory's node.json, and see no change that another node makes after their snapshot.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.base.system.inspection import Inspection
from p2pmods.cli.client.control_api import RunningNode, find_node, read_node_file
from p2pmods.cli.client.limits import LIMITS
from p2pmods.store.datadir.parallel import parallel_directories

if TYPE_CHECKING:
    from pathlib import Path

POLL_INTERVAL: Final = 0.05  # seconds


def parallel_nodes(data: Path) -> list[RunningNode]:
    """Return the parallel nodes that respond, oldest first. One in another container does not."""
    return list(filter(None, map(_find_parallel, parallel_directories(data))))


def post_to_parallel_nodes(data: Path, path: str, body: object) -> None:
    """Repeat a change to `data` in the parallel nodes that respond."""
    for node in parallel_nodes(data):
        with suppress(UserError):  # Its command may have ended meanwhile.
            node.post(path, body)


def enclosing_parallel_node(data: Path) -> RunningNode | None:
    """Return the node of the `p2pmods run` that has started this command, if that node is a parallel one."""
    named = filter(is_named_in_goproxy, parallel_directories(data))
    return next(filter(None, map(_find_parallel, named)), None)


def is_named_in_goproxy(directory: Path) -> bool:
    """Return whether GOPROXY has the URL of the directory's temporary node. One in another container may have it."""
    saved = read_node_file(directory)
    return saved is not None and saved.is_temporary and f"{saved.api}/" in os.environ.get("GOPROXY", "")


def _find_parallel(directory: Path) -> RunningNode | None:
    with suppress(UserError):
        if (node := find_node(directory)) is not None:
            return replace(node, parallel_directory=directory)
    return None


def directory_of(node: RunningNode | None, data: Path) -> Path:
    """Return the directory in which `find_node` finds `node`, or `data` if there is no node."""
    return data if node is None else node.parallel_directory or data


def directory_to_report_on(data: Path) -> Path:
    """Return the directory of the node to describe: the enclosing one, that of `data`, or else the newest one."""
    node = enclosing_parallel_node(data)
    if node is None and (running := parallel_nodes(data)) and find_node(data) is None:
        node = running[-1]
    return directory_of(node, data)


def stop_parallel_nodes(data: Path) -> bool:
    """Stop the parallel nodes, and return whether there were any. Raises UserError if one does not exit.

    This waits for their processes, which may open `data` to merge their downloads.
    """
    nodes = parallel_nodes(data)
    for node in nodes:
        with suppress(UserError):  # It may be stopping already.
            node.post("stop", {})
    deadline = time.monotonic() + LIMITS.busy_timeout
    for node in nodes:
        while _may_be_running(node.pid):
            if time.monotonic() > deadline:
                raise UserError(f"the node of another command (process {node.pid}) has not stopped", hint="try again")
            time.sleep(POLL_INTERVAL)
    return bool(nodes)


def _may_be_running(pid: int) -> bool:
    import psutil  # Imported late, because it is slow to load.

    with Inspection() as inspection:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE  # Its command reaps it only when that ends.
    return inspection.has_failed
