"""Find the owner of a local TCP connection on Linux, using sock_diag(7).

/proc/net/tcp has the same information, but it lists every connection of the last minute, and the `go` command opens
hundreds.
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
_STATES: Final = 0xFFF & ~(1 << 6 | 1 << 10)  # all except TIME_WAIT, which has no owner, and LISTEN
_REQUEST: Final = struct.Struct("=IHH8x BB2xI HH44x")  # nlmsghdr and inet_diag_req_v2, with the two ports
_RESPONSE: Final = struct.Struct("=IH10x 8x16s16s24x II")  # nlmsghdr and inet_diag_msg: addresses, user and inode


class SocketAddress(NamedTuple):
    """The address and port of one end of a connection."""

    address: ipaddress.IPv4Address | ipaddress.IPv6Address
    port: int

    @classmethod
    def parse(cls, host: str | bytes, port: int) -> SocketAddress:
        """Return the normalized address, so that an IPv4 address is the same on an IPv4 and an IPv6 socket."""
        address = ipaddress.ip_address(host.partition("%")[0] if isinstance(host, str) else host)
        return cls(getattr(address, "ipv4_mapped", None) or address, port)


@dataclass(frozen=True, eq=False)
class SocketEndpoints:
    """Both ends of one connection. Instances compare by identity, because ports are reused."""

    client: SocketAddress
    server: SocketAddress


def client_socket(endpoints: SocketEndpoints) -> tuple[int, int] | tuple[None, None]:
    """Return the user ID and inode of the client's socket.

    Returns (None, None) if they are unknown, as on systems other than Linux.
    """
    if sys.platform == "linux":
        with suppress(OSError), socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
            kernel.settimeout(1.0)
            ports = socket.htons(endpoints.client.port), socket.htons(endpoints.server.port)
            for family, size in ((socket.AF_INET, 4), (socket.AF_INET6, 16)):
                kernel.send(_REQUEST.pack(_REQUEST.size, _BY_FAMILY, _DUMP, family, socket.SOL_TCP, _STATES, *ports))
                data = b""
                while len(data := data or kernel.recv(1 << 16)) >= _RESPONSE.size:
                    length, kind, local, remote, user, inode = _RESPONSE.unpack_from(data)
                    if kind != _BY_FAMILY:
                        break
                    found = (
                        SocketAddress.parse(local[:size], endpoints.client.port),
                        SocketAddress.parse(remote[:size], endpoints.server.port),
                    )
                    if found == (endpoints.client, endpoints.server):
                        return user, inode
                    data = data[length:]
    return None, None
