"""A laptop that has joined wakes on another network, returns to the venue, and stays until its time is up."""

from __future__ import annotations

import json
import socket
import struct
import time
from contextlib import ExitStack
from typing import TYPE_CHECKING, Final

from simulations.lab.capture import read_frames
from simulations.lab.checks import Check
from simulations.lab.conference.attendee import JOIN_TIMEOUT, History, bring_laptop, join, lid_closed, public_peers
from simulations.lab.machines import capturing, wait_until
from simulations.lab.netns import GATEWAY_MAC, UPSTREAM
from simulations.lab.workshop.course import first_get
from simulations.lab.workshop.terminal import open_terminal

if TYPE_CHECKING:
    from pathlib import Path

    from simulations.lab.conference.program import Program
    from simulations.lab.workshop.venue import Hall
    from simulations.lab.workstation import Workstation

SEATS: Final = 2
_OTHER_GATEWAY_MAC: Final = "02:00:00:00:00:02"
_SHORT_STAY: Final = 10  # Seconds.
_GRACE: Final = 2.0  # Seconds after the expiry in which the node may still close its connections.
_RESET: Final = 0x04  # A TCP flag.
_EMPTY_TO_DISCARD: Final = struct.pack(">HH", 9, 8)  # The destination port and the length in a UDP header.
_IPV4: Final = b"\x08\x00"
_IPV6: Final = b"\x86\xdd"


def measure(hall: Hall, program: Program) -> list[Check]:
    """Observe the laptop in each place. At the venue, the same observations must find the swarm."""
    laptop = bring_laptop(hall, program, History.ALONE, hall.lab.hosts[0])
    neighbor, traveler = hall.laptop("neighbor", hall.seats[0]), hall.laptop("traveler", hall.seats[1])
    join(neighbor)
    join(laptop)
    wait_until(lambda: public_peers(laptop) > 0, JOIN_TIMEOUT)
    observer = _Observer(hall, program, laptop)

    with lid_closed(hall, neighbor.host), ExitStack() as capture:
        with lid_closed(hall, laptop.host):
            hall.lab.set_gateway_mac(_OTHER_GATEWAY_MAC)
            traveler.p2pmods("init", "--public", "--yes")
            packets = observer.start(capture, "elsewhere")
        observer.work("elsewhere")
        checks = observer.checks("on the second network", packets, traveler, is_open=False)
        capture.close()
        with lid_closed(hall, laptop.host):
            traveler.p2pmods("stop")
            hall.lab.set_gateway_mac(GATEWAY_MAC)

    with ExitStack() as capture:
        packets = observer.start(capture, "back")
        wait_until(lambda: public_peers(laptop) > 0 and public_peers(neighbor) > 0, JOIN_TIMEOUT)
        checks += observer.checks("back at the venue", packets, neighbor, is_open=True)

    join(laptop, "--for", f"{_SHORT_STAY}s")
    time.sleep(_SHORT_STAY + _GRACE)
    if not program.is_real:  # A small run judges no time, and a busy host may delay the goodbye.
        wait_until(lambda: not observer.listeners() and not public_peers(neighbor), JOIN_TIMEOUT)
    with ExitStack() as capture:
        packets = observer.start(capture, "expired")
        observer.work("expired")
        return checks + observer.checks("after the expiry", packets, neighbor, is_open=False)


class _Observer:
    """Watches one laptop's frames at the router, and its sockets in the kernel."""

    def __init__(self, hall: Hall, program: Program, laptop: Workstation) -> None:
        self._hall = hall
        self._program = program
        self._laptop = laptop
        (link,) = json.loads(laptop.host.output("ip", "-json", "link", "show", "eth0"))
        self._mac = bytes.fromhex(link["address"].replace(":", ""))

    def start(self, stack: ExitStack, name: str) -> Path:
        """Capture until `stack` is closed, and return the file."""
        file = self._hall.base / f"{name}.frames"
        stack.enter_context(capturing(self._hall.lab.router, file, self._hall.environ))
        return file

    def work(self, directory: str) -> None:
        """Request a module through the node, and then give it time to announce itself."""
        with open_terminal(self._laptop) as terminal:
            terminal.complete([first_get(directory, self._program.library)])
        time.sleep(self._program.capture_seconds)

    def checks(self, place: str, packets: Path, other: Workstation, *, is_open: bool) -> list[Check]:
        counts = {
            "packets to the LAN": sum(map(self._is_sent_to_lan, set(read_frames(packets)))),
            "sockets that listen on the LAN": self.listeners(),
            "peers of the other node": public_peers(other),
        }
        target = "at least 1" if is_open else "0"
        return [Check.of(f"{place}, {name}", n, target, passed=bool(n) == is_open) for name, n in counts.items()]

    def _is_sent_to_lan(self, frame: bytes) -> bool:
        """Return whether the laptop sent this frame over TCP or UDP, to anyone but the upstream.

        A reset does not count. It is the kernel's answer to a peer that dials a closed port. Nor does an empty
        datagram to the discard port, by which the node learns the gateway's hardware address.
        """
        source, kind, packet = frame[6:12], frame[12:14], frame[14:]
        if source != self._mac:
            return False
        if kind == _IPV4:
            protocol, destination, segment = packet[9], packet[16:20], packet[20:]
        elif kind == _IPV6:
            protocol, destination, segment = packet[6], packet[24:40], packet[40:]
        else:
            return False
        is_tcp = protocol == socket.IPPROTO_TCP and not segment[13] & _RESET
        is_udp = protocol == socket.IPPROTO_UDP and segment[2:6] != _EMPTY_TO_DISCARD
        return (is_tcp or is_udp) and destination != socket.inet_aton(UPSTREAM)

    def listeners(self) -> int:
        sockets = self._laptop.host.output("ss", "-Hlntu", "not src 127.0.0.0/8 and not src [::1]")
        return len(sockets.splitlines())
