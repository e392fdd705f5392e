"""Discovers nodes through DNS SRV records for `_p2pmods._tcp` in the search domains.

This lets an administrator publish an always-on node, such as a seed, without configuring any machine. The addresses
are unverified hints like any others. This source is optional, so its failures are not reported to the user.
"""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.config.values.values import Address
from p2pmods.sources.upstream.net.dial import NameResolver

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from dns.resolver import Resolver

    from p2pmods.mesh.discovery.interfaces import LocalAddresses

SERVICE: Final = "_p2pmods._tcp"
QUERY_TIMEOUT: Final = 3.0  # seconds for the query in one domain, including retries
RESOLVE_TIMEOUT: Final = 5.0  # seconds to resolve one target's addresses
MAX_DOMAINS: Final = 3  # search domains that are queried
MAX_TARGETS: Final = 8
MAX_ADDRESSES: Final = 4  # addresses used for each target

log = structlog.get_logger()


@dataclass(frozen=True, slots=True, order=True)
class Target:
    """One SRV record. Records sort by priority and then by weight, as in RFC 2782 but without its random choice."""

    priority: int
    negative_weight: int  # negated, so that heavier records sort first
    host: str
    port: int


def system_resolver() -> Resolver:
    """Return the system's DNS resolver. Raise dns.exception.DNSException if none is configured."""
    from dns.resolver import Resolver  # imported lazily, because it takes 90 ms

    return Resolver()


async def lookup_srv_peers(
    local_addresses: LocalAddresses,
    resolver: Callable[[], Resolver] = system_resolver,
    lifetime: float = QUERY_TIMEOUT,
) -> tuple[Address, ...]:
    """Return the addresses that DNS lists, or nothing if there are no records or the query fails."""
    query = partial(_targets, resolver, lifetime)
    found = await trio.to_thread.run_sync(query, abandon_on_cancel=True)
    names = NameResolver()
    addresses: dict[Address, None] = {}
    for target in sorted(found)[:MAX_TARGETS]:
        hosts: tuple[str, ...] = ()
        try:
            with trio.move_on_after(RESOLVE_TIMEOUT):
                hosts = await names.resolve(target.host)
        except (OSError, UnicodeError) as error:
            log.debug("failed to resolve DNS SRV target", host=target.host, reason=str(error))
        allowed = [host for host in hosts if _may_be_dialed(host, local_addresses)]
        addresses.update(dict.fromkeys(Address(host, target.port) for host in allowed[:MAX_ADDRESSES]))
    return tuple(addresses)


def _targets(resolver: Callable[[], Resolver], lifetime: float) -> list[Target]:
    """Query the SRV records in all search domains. This blocks, so it runs in a thread."""
    from dns.name import from_text, root

    try:
        dns_resolver = resolver()
        domains = [domain for domain in dns_resolver.search or [dns_resolver.domain] if domain != root]
        return [
            target
            for domain in domains[:MAX_DOMAINS]
            for target in _query_domain(dns_resolver, from_text(SERVICE, origin=domain).to_text(), lifetime)
        ]
    except Exception as error:  # The library parses untrusted datagrams, and no bug in it may stop the node.
        log.debug("DNS SRV lookup found no peers", reason=str(error))
        return []


def _query_domain(resolver: Resolver, name: str, lifetime: float) -> Iterable[Target]:
    from dns.exception import DNSException

    try:
        answer = resolver.resolve(name, "SRV", search=False, lifetime=lifetime)
    except DNSException as error:  # Most networks have no such record.
        log.debug("DNS SRV lookup found no peers", name=name, reason=str(error))
        return []
    records = [(srv.priority, -srv.weight, srv.target.to_text(omit_final_dot=True), srv.port) for srv in answer]
    return [Target(*record) for record in records if record[2] not in ("", "@", ".") and record[3]]


def _may_be_dialed(host: str, local_addresses: LocalAddresses) -> bool:
    """Return whether the address can belong to another node. Allow loopback only if this machine has no network."""
    address = ipaddress.ip_address(host.partition("%")[0])
    if address.is_loopback:
        return local_addresses.is_loopback_only
    return not (address.is_unspecified or address.is_multicast or address.is_link_local or address.is_reserved)
