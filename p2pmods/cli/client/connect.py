"""Whom to ask for the commands of `control/commands.py`: the running node, or else its data directory."""

from __future__ import annotations

from contextlib import contextmanager
from http import HTTPStatus
from typing import TYPE_CHECKING

from p2pmods.cli.client.control_api import NodeRefused, RunningNode, find_node
from p2pmods.errors import UserError
from p2pmods.hints import hint

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from p2pmods.cli.client.stopped_node import NodeAtRest


class TooOld(Exception):
    """An answer lacks what the nodes of this version say."""


@contextmanager
def node_of(data: Path) -> Iterator[RunningNode | NodeAtRest]:
    """UserError when a running node does not know what the block asks."""
    node = find_node(data)
    if node is None:
        from p2pmods.cli.client.stopped_node import NodeAtRest  # here, as it is slow to load

        yield NodeAtRest(data)
        return
    try:
        yield node
    except (NodeRefused, TooOld) as error:
        if isinstance(error, NodeRefused) and error.status != HTTPStatus.NOT_FOUND:
            raise
        raise UserError(
            f"the running node (process {node.pid}) is too old for this command\n"
            f"hint: restart the node (run `{hint('stop')}`, then start it again) and retry"
        ) from error
