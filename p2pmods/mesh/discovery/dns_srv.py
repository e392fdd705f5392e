"""Nodes named by the network's DNS: SRV records of `_p2pmods._tcp` in the search domains.

An administrator can publish a node that is always on, a seed, without configuring any machine. The addresses are
hints like any other. This source is optional, and failures are silent.
"""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.config.values import Address
from p2pmods.upstream.net.dial import NameResolver

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from dns.resolver import Resolver

    from p2pmods.mesh.discovery.interfaces import Presence

SERVICE: Final = "_p2pmods._tcp"
LIFETIME: Final = 3.0  # seconds for the query in one domain, with all retries
RESOLVE_TIME: Final = 5.0  # seconds for the addresses of one name
MAX_DOMAINS: Final = 3  # of the search list
MAX_TARGETS: Final = 8
MAX_ADDRESSES: Final = 4  # of one target

log = structlog.get_logger()


@dataclass(frozen=True, slots=True, order=True)
class Target:
    """One SRV record. Sorts by priority, then weight: RFC 2782 without its random choice."""

    priority: int
    lightness: int  # the negative weight
    host: str
    port: int


def system_resolver() -> Resolver:
    """The resolver of /etc/resolv.conf or the system's equivalent. Raises dns.exception.DNSException without one."""
    from dns.resolver import Resolver  # takes 90 ms, so not at the start

    return Resolver()


async def named_nodes(
    here: Presence, resolver: Callable[[], Resolver] = system_resolver, lifetime: float = LIFETIME
) -> tuple[Address, ...]:
    """Addresses to dial; none when there are no records or no answer."""
    ask = partial(_targets, resolver, lifetime)
    found = await trio.to_thread.run_sync(ask, abandon_on_cancel=True)
    names = NameResolver()
    addresses: dict[Address, None] = {}
    for target in sorted(found)[:MAX_TARGETS]:
        hosts: tuple[str, ...] = ()
        try:
            with trio.move_on_after(RESOLVE_TIME):
                hosts = await names.resolve(target.host)
        except (OSError, UnicodeError) as error:
            log.debug("failed to resolve DNS SRV target", host=target.host, reason=str(error))
        believed = [host for host in hosts if _may_be_dialled(host, here)]
        addresses.update(dict.fromkeys(Address(host, target.port) for host in believed[:MAX_ADDRESSES]))
    return tuple(addresses)


def _targets(resolver: Callable[[], Resolver], lifetime: float) -> list[Target]:
    """Blocks; runs in a thread."""
    from dns.name import from_text, root

    try:
        asked = resolver()
        domains = [domain for domain in asked.search or [asked.domain] if domain != root]
        return [
            target
            for domain in domains[:MAX_DOMAINS]
            for target in _answers(asked, from_text(SERVICE, origin=domain).to_text(), lifetime)
        ]
    except Exception as error:  # the library parses untrusted datagrams: no fault in it may reach the node
        log.debug("DNS SRV lookup found no peers", reason=str(error))
        return []


def _answers(resolver: Resolver, name: str, lifetime: float) -> Iterable[Target]:
    from dns.exception import DNSException

    try:
        answer = resolver.resolve(name, "SRV", search=False, lifetime=lifetime)
    except DNSException as error:  # there usually is none
        log.debug("DNS SRV lookup found no peers", name=name, reason=str(error))
        return []
    records = [(one.priority, -one.weight, one.target.to_text(omit_final_dot=True), one.port) for one in answer]
    return [Target(*record) for record in records if record[2] not in ("", "@", ".") and record[3]]


def _may_be_dialled(host: str, here: Presence) -> bool:
    """Whether the address can be another node's. Loopback is allowed only if this machine has nothing else."""
    address = ipaddress.ip_address(host.partition("%")[0])
    if address.is_loopback:
        return here.is_loopback_only
    return not (address.is_unspecified or address.is_multicast or address.is_link_local or address.is_reserved)
