"""Whose a TCP connection of this machine is, as Linux tells by sock_diag(7).

/proc/net/tcp says the same, but has a line for every connection of the last minute, and go makes hundreds.
"""

from __future__ import annotations

import ipaddress
import socket
import struct
import sys
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

_NETLINK_SOCK_DIAG, _BY_FAMILY, _DUMP = 4, 20, 0x301
_STATES: Final = 0xFFF & ~(1 << 6 | 1 << 10)  # without TIME_WAIT, which is nobody's, and LISTEN
_REQUEST: Final = struct.Struct("=IHH8x BB2xI HH44x")  # nlmsghdr and inet_diag_req_v2, with the two ports
_ANSWER: Final = struct.Struct("=IH10x 8x16s16s24x II")  # nlmsghdr and inet_diag_msg: addresses, user and inode


class End(NamedTuple):
    """One end of a connection."""

    address: ipaddress.IPv4Address | ipaddress.IPv6Address
    port: int

    @classmethod
    def of(cls, host: str | bytes, port: int) -> End:
        """The same for IPv4, whichever kind of socket has it."""
        address = ipaddress.ip_address(host.partition("%")[0] if isinstance(host, str) else host)
        return cls(getattr(address, "ipv4_mapped", None) or address, port)


@dataclass(frozen=True, eq=False)
class Ends:
    """Those of one connection. It is equal to no other, also when the ports are used again."""

    client: End
    server: End


def client_socket(ends: Ends) -> tuple[int, int] | tuple[None, None]:
    """The user id and inode of the client's socket; None where that is unknown, as on other systems."""
    if sys.platform == "linux":
        with suppress(OSError), socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
            kernel.settimeout(1.0)
            ports = socket.htons(ends.client.port), socket.htons(ends.server.port)
            for family, size in ((socket.AF_INET, 4), (socket.AF_INET6, 16)):
                kernel.send(_REQUEST.pack(_REQUEST.size, _BY_FAMILY, _DUMP, family, socket.SOL_TCP, _STATES, *ports))
                data = b""
                while len(data := data or kernel.recv(1 << 16)) >= _ANSWER.size:
                    length, kind, local, remote, user, inode = _ANSWER.unpack_from(data)
                    if kind != _BY_FAMILY:
                        break
                    found = End.of(local[:size], ends.client.port), End.of(remote[:size], ends.server.port)
                    if found == (ends.client, ends.server):
                        return user, inode
                    data = data[length:]
    return None, None
