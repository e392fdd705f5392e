"""The tables of macOS and Windows are built here from the layouts in their headers."""

from __future__ import annotations

import ipaddress
import struct

import pytest

from p2pmods.base.system import gateways
from p2pmods.base.system.gateways import Gateway, combine

MAC = bytes.fromhex("a0b1c2d3e4f5")
EXPECTED = [Gateway(4, "192.168.1.1", "a0:b1:c2:d3:e4:f5", 0.0), Gateway(4, "fe80::1", "", 0.0)]


def socket_address(host: str, families: tuple[bytes, bytes]) -> bytes:
    packed = ipaddress.ip_address(host).packed
    return (
        families[0] + bytes(2) + packed + bytes(8) if len(packed) == 4 else families[1] + bytes(6) + packed + bytes(4)
    )


def macos_message(destination: str, gateway: str | bytes) -> bytes:
    families = b"\x10\x02", b"\x1c\x1e"
    if isinstance(gateway, bytes):
        second = (bytes([20, 18, 4, 0, 6, 3, len(gateway), 0]) + b"en0" + gateway).ljust(20, b"\0")
    else:
        second = socket_address(gateway, families)
    addresses = socket_address(destination, families) + second
    return struct.pack("<HBBH2xii", 92 + len(addresses), 5, 4, 4, 0, 0b11).ljust(92, b"\0") + addresses


def test_macos_has_only_default_routes_and_ignores_a_hidden_address():
    routes = [("::", "fe80:4::1"), ("10.0.0.0", "192.168.1.7"), ("0.0.0.0", "192.168.1.1")]
    neighbors = [("192.168.1.1", MAC), ("fe80:4::1", b"\x02" + bytes(5))]
    route_table, neighbor_table = (b"".join(macos_message(*row) for row in rows) for rows in (routes, neighbors))
    assert combine(gateways.macos_routes(route_table), gateways.macos_neighbors(neighbor_table)) == EXPECTED


def test_a_macos_message_without_a_length_is_an_error():
    with pytest.raises(ValueError, match="truncated"):
        gateways.macos_routes(bytes(92))


def test_windows_has_only_default_routes_and_ignores_an_unreachable_neighbor():
    def address(host: str) -> bytes:
        return socket_address(host, (b"\x02\0", b"\x17\0"))

    routes = [(0, "fe80::1"), (8, "192.168.1.7"), (0, "0.0.0.0"), (0, "192.168.1.1")]
    route_table = b"".join(struct.pack("<QI28xB3x28s32x", 0, 4, length, address(hop)) for length, hop in routes)
    neighbors = [("192.168.1.1", 5), ("fe80::1", 0)]
    neighbor_table = b"".join(
        struct.pack("<28sIQ32sII8x", address(ip), 4, 0, MAC, 6, state) for ip, state in neighbors
    )
    assert combine(gateways.windows_routes(route_table), gateways.windows_neighbors(neighbor_table)) == EXPECTED
