"""Parses IP addresses, and formats a host with its port."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address, ip_address


def parse_ip(host: str) -> IPv4Address | IPv6Address | None:
    """Return the address that `host` spells, or None if it is a name or is invalid."""
    try:
        return ip_address(host)
    except ValueError:
        return None


def join_host_port(host: str, port: int) -> str:
    """Return `host:port`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
