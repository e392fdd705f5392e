"""Choose where the commands of `node/control/commands.py` run: in the running node, or on its data directory."""

from __future__ import annotations

from contextlib import contextmanager
from http import HTTPStatus
from typing import TYPE_CHECKING

from p2pmods.base.errors import UserError
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.client.control_api import NodeRefused, RunningNode, find_node
from p2pmods.cli.fast_imports import deferred_dataclass_methods

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from p2pmods.cli.client.stopped_node import StoppedNode


class NodeTooOld(Exception):
    """A response lacks a field that nodes of this version always send."""


@contextmanager
def connect_to_node(data: Path) -> Iterator[RunningNode | StoppedNode]:
    """Yield the node that is running on `data`, or a StoppedNode if there is none.

    Raises UserError if the running node is too old for a request that the block makes.
    """
    node = find_node(data)
    if node is None:
        with deferred_dataclass_methods():
            from p2pmods.cli.client.stopped_node import StoppedNode  # Imported late, because it is slow to load.

        yield StoppedNode(data)
        return
    try:
        yield node
    except (NodeRefused, NodeTooOld) as error:
        if isinstance(error, NodeRefused) and error.status != HTTPStatus.NOT_FOUND:
            raise
        raise UserError(
            f"the running node (process {node.pid}) is too old for this command\n"
            f"hint: restart the node (run `{suggest('stop')}`, then start it again) and retry"
        ) from error
