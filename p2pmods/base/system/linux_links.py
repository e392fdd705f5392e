"""The network interfaces of a Linux machine, and the one on which a TCP connection arrived.

They are read with rtnetlink(7), because /sys/class/net may show another network namespace than this process's.
"""

from __future__ import annotations

import socket
import struct
import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

_HEADER: Final = struct.Struct("=IHH8x")  # nlmsghdr: the length, type and flags
_LINK: Final = struct.Struct("=4xiI4x")  # ifinfomsg: the index and flags
_ATTRIBUTE: Final = struct.Struct("=HH")  # rtattr: the length and type
_PACKET_INFO: Final = struct.Struct("Niii8x")  # cmsghdr, and then the index in in_pktinfo
_RTM_GETLINK, _NLMSG_ERROR, _NLMSG_DONE, _DUMP = 18, 2, 3, 0x301
_IFLA_CARRIER_CHANGES, _IFF_RUNNING = 35, 0x40
_IFLA_IFNAME, _IFLA_MASTER, _IFLA_LINKINFO, _IFLA_INFO_KIND = 3, 10, 18, 1
_IP_PKTINFO, _IP_PKTOPTIONS = 8, 9
_TIMEOUT: Final = 1.0  # seconds; the kernel answers at once
_MAX_DATAGRAM_SIZE: Final = 64 << 10  # bytes


@dataclass(frozen=True, slots=True)
class Link:
    """An interface. `kind` is, for example, "bridge" or "veth", and `master` is the index of its bridge or 0."""

    index: int
    name: str
    kind: str
    master: int
    is_running: bool = True
    carrier_changes: int = 0


def read_links() -> Iterator[Link]:
    """Yield every interface. Raises OSError."""
    yield from map(_parse_link, dump(_RTM_GETLINK, bytes(_LINK.size)))


def dump(request_type: int, request: bytes) -> Iterator[bytes]:
    """Yield the entries of one of the kernel's tables, without their headers. Raises OSError."""
    if sys.platform != "linux":
        raise OSError("not supported on this system")
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as kernel:
        kernel.settimeout(_TIMEOUT)
        kernel.send(_HEADER.pack(_HEADER.size + len(request), request_type, _DUMP) + request)
        data = b""
        while data := data or kernel.recv(_MAX_DATAGRAM_SIZE):
            length, message_type, _ = _HEADER.unpack_from(data)
            if message_type == _NLMSG_DONE:
                return
            if message_type == _NLMSG_ERROR:
                raise OSError("the kernel refused to list them")
            yield data[_HEADER.size : length]
            data = data[length:]


def _parse_link(message: bytes) -> Link:
    attributes = parse_attributes(message[_LINK.size :])
    kind = parse_attributes(attributes.get(_IFLA_LINKINFO, b"")).get(_IFLA_INFO_KIND, b"")
    return Link(
        index=_LINK.unpack_from(message)[0],
        name=attributes[_IFLA_IFNAME].rstrip(b"\0").decode(errors="replace"),
        kind=kind.rstrip(b"\0").decode(errors="replace"),
        master=struct.unpack("=i", attributes.get(_IFLA_MASTER, bytes(4)))[0],
        is_running=bool(_LINK.unpack_from(message)[1] & _IFF_RUNNING),
        carrier_changes=struct.unpack("=I", attributes.get(_IFLA_CARRIER_CHANGES, bytes(4)))[0],
    )


def parse_attributes(data: bytes) -> dict[int, bytes]:
    found = {}
    while data:
        length, number = _ATTRIBUTE.unpack_from(data)
        found[number & 0x3FFF] = data[_ATTRIBUTE.size : length]  # The top two bits are flags.
        data = data[(length + 3) & ~3 :]
    return found


def arrival_interface(connection: socket.socket) -> int:
    """Return the index of the interface that received the handshake of an accepted IPv4 connection. Raises OSError.

    For a client on this machine, that is the interface that has the address to which it connected.
    """
    connection.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
    options = connection.getsockopt(socket.IPPROTO_IP, _IP_PKTOPTIONS, 2 * _PACKET_INFO.size)
    if len(options) < _PACKET_INFO.size:
        raise OSError("the kernel does not report the interface of a connection")
    return int(_PACKET_INFO.unpack_from(options)[3])
