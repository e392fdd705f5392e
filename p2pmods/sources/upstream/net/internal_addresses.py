"""Recognize internal names and addresses, which cannot be reached from the internet. These checks prevent SSRF."""

from __future__ import annotations

import ipaddress
from typing import Final

from p2pmods.base.util.addresses import parse_ip

_NAT64_PREFIX: Final = ipaddress.IPv6Network("64:ff9b::/96")  # RFC 6052: the last 32 bits are an IPv4 address
_FAKE_IP_RANGE: Final = ipaddress.IPv4Network("198.18.0.0/15")


def is_fake_address(text: str) -> bool:
    """Return whether `text` is a fake IP address.

    Some local proxies resolve every name to such an address in order to intercept the connection. They use the
    benchmarking range (RFC 2544), which no real host has.
    """
    address = parse_ip(text)
    return address is not None and address in _FAKE_IP_RANGE


def is_internal_name(host: str) -> bool:
    """Return whether `host` always refers to this machine or this network, whatever it resolves to."""
    return host == "localhost" or host.endswith((".localhost", ".local", ".internal"))


def is_machine_local_address(text: str) -> bool:
    """Return whether the address `text` is meaningful only on this machine, and not even to others on the LAN.

    Returns True if `text` is not a valid address.
    """
    if (address := parse_ip(text)) is None:
        return True
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_unspecified or address.is_link_local or is_fake_address(str(address))


def is_internal_address(text: str) -> bool:
    """Return whether `text` is an address (not a name) that is reachable only from this machine or network."""
    if (address := parse_ip(text.strip("[]"))) is None:
        return False
    if isinstance(address, ipaddress.IPv6Address):
        translated = ipaddress.IPv4Address(int(address) & 0xFFFFFFFF) if address in _NAT64_PREFIX else None
        address = translated or address.ipv4_mapped or address.sixtofour or address
    return not address.is_global or address.is_multicast
