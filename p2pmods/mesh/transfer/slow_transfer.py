"""Aborts a slow download from a peer, using the rule in `protocol/directory/slow_peer.py`.

This is for downloads without a claim (see `directory/zip_claim.py`). A claim applies the same rule itself.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING

import trio

from p2pmods.base.concurrency.race import Attempt, race
from p2pmods.base.errors import PeerError
from p2pmods.protocol.directory.slow_peer import Progress, SlowPeerDetector

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from p2pmods.mesh.transfer.slow_sources import SlowSources
    from p2pmods.protocol.directory.slow_peer import ReceiveRate


@contextmanager
def abort_if_slow(rate: ReceiveRate, node: str) -> Iterator[Callable[[int], None]]:
    """Watch a download from `node`, and raise PeerError if it is too slow.

    The block must call the yielded function with each count of bytes received.
    """
    detector = SlowPeerDetector(rate, has_claim=False, now=trio.current_time())

    def received(count: int) -> None:
        now = trio.current_time()
        detector.received(count, now=now)
        scope.deadline = detector.due(now=now)

    with trio.move_on_at(detector.due(now=trio.current_time())) as scope:
        yield received
    if scope.cancelled_caught:
        raise PeerError(node, "download too slow")


async def receive_or_keep(
    rate: ReceiveRate, node: str, slow: SlowSources, receive: Callable[[Callable[[int], None]], Awaitable[object]]
) -> None:
    """Call `receive` as if under `abort_if_slow`, except that `slow` may keep the transfer."""
    detector = SlowPeerDetector(rate, has_claim=False, now=trio.current_time())
    progress = Progress(rate.limits, now=trio.current_time())

    def received(count: int) -> None:
        now = trio.current_time()
        detector.received(count, now=now)
        detector.due(now=now)  # A burst earns no more than the budget at its own time.
        progress.received(count, now=now)

    async def watch() -> object:
        while (due := detector.due(now=trio.current_time())) > trio.current_time():  # noqa: ASYNC110
            await trio.sleep_until(due)
        if slow.keep([node], progress):
            while progress.due > trio.current_time():  # noqa: ASYNC110
                await trio.sleep_until(progress.due)
        raise PeerError(node, "download too slow")

    await race([Attempt(watch, 0), Attempt(lambda: receive(received))])
