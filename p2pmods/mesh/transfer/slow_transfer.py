"""Ends a transfer without a claim when it is too slow, by the rule of `protocol/directory/slow_peer.py`."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING

import trio

from p2pmods.errors import PeerError
from p2pmods.protocol.directory.slow_peer import Patience

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from p2pmods.protocol.directory.slow_peer import ReceiveRate


@contextmanager
def unclaimed(rate: ReceiveRate, node: str, *, is_growing: bool = False) -> Iterator[Callable[[int], None]]:
    """The block receives from `node`, and reports each count of bytes. Raises PeerError when they come too slowly.

    `is_growing`: the node still fetches the file, so any byte will do. Who waits for it has a claim, and judges.
    """
    patience = Patience(rate, has_claim=False, now=trio.current_time())

    def received(count: int) -> None:
        now = trio.current_time()
        patience.received(count, now=now)
        scope.deadline = now + rate.limits.still if is_growing else patience.due(now=now)

    with trio.move_on_at(patience.due(now=trio.current_time())) as scope:
        yield received
    if scope.cancelled_caught:
        raise PeerError(node, "download too slow")
