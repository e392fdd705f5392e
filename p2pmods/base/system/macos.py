"""Detect macOS's local network privacy restriction (Apple's TN3179).

Since version 15, macOS blocks a program's access to the local network until the user allows it. Programs started from
Terminal or SSH are exempt, but those that launchd starts for a user are not. The only symptom is the error "No route
to host".
"""

from __future__ import annotations

import errno
import os
import platform
import socket
import sys
from typing import Final

NO_ROUTE: Final = os.strerror(errno.EHOSTUNREACH)
ALLOW_HINT: Final = "allow Python or p2pmods in System Settings > Privacy & Security > Local Network"
_MDNS: Final = ("224.0.0.251", 5353)
_EMPTY_QUERY: Final = bytes(12)  # an empty DNS query, which gets no response


def restricts_local_network() -> bool:
    """Return whether this is macOS 15 (Darwin 24) or later."""
    system: str = sys.platform
    return system == "darwin" and int(platform.release().partition(".")[0]) >= 24


def is_local_network_blocked(address: str) -> bool:
    """Return whether this process is blocked from the network on which this machine has the IPv4 `address`.

    The probe is a multicast packet, which needs neither a route nor a receiver.
    """
    if restricts_local_network():
        try:
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
                probe.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(address))
                probe.sendto(_EMPTY_QUERY, _MDNS)
        except OSError as error:
            return error.errno == errno.EHOSTUNREACH
    return False
