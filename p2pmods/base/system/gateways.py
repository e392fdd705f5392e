"""Reads the default gateways and their hardware addresses from the system's tables, which needs no privileges."""

from __future__ import annotations

import ctypes
import ipaddress
import socket
import struct
import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.base.system.linux_links import dump, parse_attributes

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

# The hardware address and age of each neighbor, by the index of its interface and its packed IP address.
Neighbors = dict[tuple[int, bytes], tuple[bytes, float]]
# The metric, the index of the interface and the packed IP address of a default route.
Route = tuple[int, int, bytes]

_PLACEHOLDERS: Final = (b"", bytes(6), b"\x02" + bytes(5), b"\xff" * 6)  # macOS hides addresses behind the third.


@dataclass(frozen=True, slots=True)
class Gateway:
    """A default gateway on the interface `index`.

    `hardware` is empty unless it has responded. `age` is the seconds since then, or 0 if the system does not say.
    """

    index: int
    host: str
    hardware: str
    age: float


def read_gateways() -> list[Gateway]:
    """Return the default gateways, starting with the preferred one. Raises OSError."""
    system: str = sys.platform
    try:
        if system == "linux":
            return combine(_linux_routes(), _linux_neighbors())
        if system == "darwin":
            return combine(macos_routes(_macos_table(_RTF_GATEWAY)), macos_neighbors(_macos_table(_RTF_LLINFO)))
        if system == "win32":
            routes = windows_routes(_windows_table("GetIpForwardTable2", _FORWARD_ROW.size))
            return combine(routes, windows_neighbors(_windows_table("GetIpNetTable2", _NEIGHBOR_ROW.size)))
    except (struct.error, ValueError, IndexError) as error:
        raise OSError("the routing table has an unknown format") from error
    raise OSError("not supported on this system")


def combine(routes: Iterable[Route], neighbors: Neighbors) -> list[Gateway]:
    gateways = []
    for _, index, host in sorted(routes, key=lambda route: (len(route[2]), route[0])):
        hardware, age = neighbors.get((index, host), (b"", 0.0))
        text = "" if hardware in _PLACEHOLDERS else hardware.hex(":")
        if any(host):
            gateways.append(Gateway(index, str(ipaddress.ip_address(host)), text, age))
    return gateways


# Linux: see rtnetlink(7).

_RTM_GETROUTE, _RTM_GETNEIGH = 26, 30
_RTA_OIF, _RTA_GATEWAY, _RTA_PRIORITY, _RTA_MULTIPATH, _RTA_VIA = 4, 5, 6, 9, 18
_NDA_DST, _NDA_LLADDR, _NDA_CACHEINFO = 1, 2, 3
_NUD_PERMANENT: Final = 0x80
_ROUTE: Final = struct.Struct("=xB10x")  # rtmsg: the length of the destination's prefix
_NEXT_HOP: Final = struct.Struct("=H2xi")  # rtnexthop: the length and the interface
_NEIGHBOR: Final = struct.Struct("=4xiH2x")  # ndmsg: the interface and the state
_TICKS_PER_SECOND: Final = 100  # USER_HZ


def _linux_routes() -> Iterator[Route]:
    for message in dump(_RTM_GETROUTE, bytes(_ROUTE.size)):
        if _ROUTE.unpack_from(message)[0]:
            continue
        attributes = parse_attributes(message[_ROUTE.size :])
        hops = [(_number(attributes.get(_RTA_OIF, b"")), attributes)]
        rest = attributes.get(_RTA_MULTIPATH, b"")
        while rest:
            length, index = _NEXT_HOP.unpack_from(rest)
            hops.append((index, parse_attributes(rest[_NEXT_HOP.size : length])))
            rest = rest[length:]
        for index, hop in hops:
            host = hop.get(_RTA_GATEWAY) or hop.get(_RTA_VIA, b"")[2:]
            yield _number(attributes.get(_RTA_PRIORITY, b"")), index, host


def _linux_neighbors() -> Neighbors:
    neighbors = {}
    for message in dump(_RTM_GETNEIGH, bytes(_NEIGHBOR.size)):
        index, state = _NEIGHBOR.unpack_from(message)
        attributes = parse_attributes(message[_NEIGHBOR.size :])
        ticks = 0 if state & _NUD_PERMANENT else _number(attributes.get(_NDA_CACHEINFO, b"")[:4])
        neighbors[index, attributes.get(_NDA_DST, b"")] = attributes.get(_NDA_LLADDR, b""), ticks / _TICKS_PER_SECOND
    return neighbors


def _number(data: bytes) -> int:
    return int.from_bytes(data, sys.byteorder)


# macOS: see route(4). Each message is an rt_msghdr, followed by the destination and the gateway as socket addresses.

_ROUTES_WITH_FLAG: Final = (4, 17, 0, 0, 2)  # CTL_NET, PF_ROUTE, any protocol, any family, NET_RT_FLAGS
_RTF_GATEWAY, _RTF_LLINFO = 0x2, 0x400
_MESSAGE: Final = struct.Struct("<H2xH6xi76x")  # the length, the interface, and which addresses follow
_DESTINATION_AND_GATEWAY: Final = 0b11
_MACOS_INET, _MACOS_LINK, _MACOS_INET6 = 2, 18, 30


def _macos_table(flag: int) -> bytes:
    libc, size = ctypes.CDLL(None, use_errno=True), ctypes.c_size_t()
    name = (ctypes.c_int * 6)(*_ROUTES_WITH_FLAG, flag)
    if libc.sysctl(name, len(name), None, ctypes.byref(size), None, ctypes.c_size_t()) == 0:
        size.value = 2 * size.value + 4096  # The table may grow between the calls.
        table = ctypes.create_string_buffer(size.value)
        if libc.sysctl(name, len(name), table, ctypes.byref(size), None, ctypes.c_size_t()) == 0:
            return table.raw[: size.value]
    raise OSError(ctypes.get_errno(), "cannot read the routing table")


def _macos_entries(table: bytes) -> Iterator[tuple[int, bytes, bytes]]:
    while table:
        length, index, present = _MESSAGE.unpack_from(table)
        if length < _MESSAGE.size:
            raise ValueError("truncated message")
        addresses, table = table[_MESSAGE.size : length], table[length:]
        if present & _DESTINATION_AND_GATEWAY == _DESTINATION_AND_GATEWAY:
            yield index, _macos_address(addresses), _macos_address(addresses[(addresses[0] + 3) & ~3 or 4 :])


def _macos_address(data: bytes) -> bytes:
    family = data[1]
    if family == _MACOS_LINK:
        start = 8 + data[5]  # The interface's name comes first.
        return data[start : start + data[6]]
    if family == _MACOS_INET6:
        is_link_local = data[8:10] == b"\xfe\x80"  # The kernel keeps the scope in the next two bytes.
        return data[8:10] + bytes(2) + data[12:24] if is_link_local else data[8:24]
    return data[4:8] if family == _MACOS_INET else b""


def macos_routes(table: bytes) -> list[Route]:
    defaults = [(index, gateway) for index, destination, gateway in _macos_entries(table) if not any(destination)]
    return [(order, index, gateway) for order, (index, gateway) in enumerate(defaults)]


def macos_neighbors(table: bytes) -> Neighbors:
    return {(index, host): (hardware, 0.0) for index, host, hardware in _macos_entries(table)}


# Windows: see netioapi.h. A table is a count, padded to 8 bytes, followed by its rows.

# MIB_IPFORWARD_ROW2: InterfaceIndex, the length of DestinationPrefix, NextHop and Metric
_FORWARD_ROW: Final = struct.Struct("<8x I 28x B3x 28s 12x I 16x")
# MIB_IPNET_ROW2: Address, InterfaceIndex, PhysicalAddress, PhysicalAddressLength and State
_NEIGHBOR_ROW: Final = struct.Struct("<28s I 8x 32s I I 8x")
_INCOMPLETE: Final = 1  # NlnsIncomplete. The states above it have a hardware address.


def _windows_table(function: str, row_size: int) -> bytes:
    rows = b""
    if sys.platform == "win32":
        library, table = ctypes.windll.iphlpapi, ctypes.c_void_p()
        if code := getattr(library, function)(socket.AF_UNSPEC, ctypes.byref(table)):
            raise ctypes.WinError(code)
        rows = ctypes.string_at(table, 8 + _number(ctypes.string_at(table, 4)) * row_size)[8:]
        library.FreeMibTable(table)
    return rows


def _windows_address(data: bytes) -> bytes:
    return data[4:8] if data[0] == socket.AF_INET else data[8:24]


def windows_routes(table: bytes) -> list[Route]:
    rows = _FORWARD_ROW.iter_unpack(table)
    return [(metric, index, _windows_address(hop)) for index, prefix_length, hop, metric in rows if not prefix_length]


def windows_neighbors(table: bytes) -> Neighbors:
    return {
        (index, _windows_address(host)): (hardware[:length], 0.0)
        for host, index, hardware, length, state in _NEIGHBOR_ROW.iter_unpack(table)
        if state > _INCOMPLETE
    }
