"""From version 15 on, macOS keeps programs from the local network until the user allows it (Apple's TN3179).

What Terminal or ssh starts is exempt; what launchd starts for a user is not. All that a program sees is "No route to
host".
"""

from __future__ import annotations

import errno
import os
import platform
import socket
import sys
from typing import Final

NO_ROUTE: Final = os.strerror(errno.EHOSTUNREACH)
ALLOW: Final = "allow Python or p2pmods in System Settings > Privacy & Security > Local Network"
_MDNS: Final = ("224.0.0.251", 5353)
_NO_QUESTION: Final = bytes(12)  # a DNS header, which nobody answers


def guards_local_network() -> bool:
    """Whether this is such a system. The kernel of macOS 15 is Darwin 24."""
    system: str = sys.platform
    return system == "darwin" and int(platform.release().partition(".")[0]) >= 24


def is_kept_from(address: str) -> bool:
    """Whether this process is kept from the network in which this machine has the IPv4 `address`.

    Multicast tells, as it needs neither a route nor anybody at the other end.
    """
    if guards_local_network():
        try:
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
                probe.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(address))
                probe.sendto(_NO_QUESTION, _MDNS)
        except OSError as error:
            return error.errno == errno.EHOSTUNREACH
    return False
