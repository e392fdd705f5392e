"""A point-to-point link between two namespaces, for a VPN or a distant network that carries little traffic."""

from __future__ import annotations

import fcntl
import os
import select
import struct
import threading
import time
from collections import deque
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING, Final

from simulations.lab.netns import in_namespace

if TYPE_CHECKING:
    from collections.abc import Iterator

    from simulations.lab.netns import Host

_TUNSETIFF: Final = 0x400454CA
_TUN_FLAGS: Final = 0x1001  # IFF_TUN | IFF_NO_PI
_MAX_PACKET: Final = 1 << 16
_CLOSE_CHECK_INTERVAL: Final = 0.2  # seconds


@contextmanager
def tunnel(host: Host, gateway: Host, name: str, delay: float = 0.0) -> Iterator[None]:
    """Carry packets between a new interface `tun0` of `host` and a new interface `name` of `gateway`.

    Each packet takes `delay` seconds.
    """
    with ExitStack() as stack:
        ends = []
        for machine, interface in ((host, "tun0"), (gateway, name)):
            with in_namespace(machine.namespace):
                ends.append(os.open("/dev/net/tun", os.O_RDWR))
                stack.callback(os.close, ends[-1])
                fcntl.ioctl(ends[-1], _TUNSETIFF, struct.pack("16sH", interface.encode(), _TUN_FLAGS))
        closed = threading.Event()
        thread = threading.Thread(target=_forward, args=(*ends, delay, closed), daemon=True)
        thread.start()
        stack.callback(thread.join)
        stack.callback(closed.set)
        yield


def _forward(first: int, second: int, delay: float, closed: threading.Event) -> None:
    in_flight = deque[tuple[float, int, bytes]]()  # The time of arrival, the destination and the packet.
    while not closed.is_set():
        timeout = max(in_flight[0][0] - time.monotonic(), 0) if in_flight else _CLOSE_CHECK_INTERVAL
        with suppress(OSError):  # An interface is down.
            for end in select.select([first, second], [], [], timeout)[0]:
                destination = second if end == first else first
                in_flight.append((time.monotonic() + delay, destination, os.read(end, _MAX_PACKET)))
            while in_flight and in_flight[0][0] <= time.monotonic():
                _, destination, packet = in_flight.popleft()
                os.write(destination, packet)
