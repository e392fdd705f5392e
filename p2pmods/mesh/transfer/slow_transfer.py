"""Aborts a slow download from a peer, using the rule in `protocol/directory/slow_peer.py`.

This is for downloads without a claim (see `directory/zip_claim.py`). A claim applies the same rule itself.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING

import trio

from p2pmods.base.errors import PeerError
from p2pmods.protocol.directory.slow_peer import SlowPeerDetector

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from p2pmods.protocol.directory.slow_peer import ReceiveRate


@contextmanager
def abort_if_slow(rate: ReceiveRate, node: str, *, is_growing: bool = False) -> Iterator[Callable[[int], None]]:
    """Watch a download from `node`, and raise PeerError if it is too slow.

    The block must call the yielded function with each count of bytes received. If `is_growing` is set, the node is
    still downloading the file itself, so any progress is enough. That happens in a relay, where the node that
    requested the relay judges the speed.
    """
    detector = SlowPeerDetector(rate, has_claim=False, now=trio.current_time())

    def received(count: int) -> None:
        now = trio.current_time()
        detector.received(count, now=now)
        scope.deadline = now + rate.limits.max_stall if is_growing else detector.due(now=now)

    with trio.move_on_at(detector.due(now=trio.current_time())) as scope:
        yield received
    if scope.cancelled_caught:
        raise PeerError(node, "download too slow")
