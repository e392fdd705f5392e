"""Tests which destinations this process can reach. Setup compares the service's result with the terminal's."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.errors import Unavailable
from p2pmods.base.system import macos
from p2pmods.go.gomod.gosumdb import PUBLIC_NAME
from p2pmods.mesh.discovery.interfaces import read_interfaces
from p2pmods.sources.upstream.proxy_probe import probe_proxies

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from p2pmods.base.reports.status import ReachReport
    from p2pmods.config import Config
    from p2pmods.go.gomod.goproxy import ProxyStep

LAN: Final = "the local network"


async def probe_reach(config: Config, upstream: Sequence[ProxyStep], environ: Mapping[str, str]) -> ReachReport:
    """Try the proxies and, on macOS, the LAN. A refusal counts as reached, since `go` brings its own credentials."""
    names = {step.url: step.redacted for step in upstream if step.url is not None and not config.offline}
    errors = await probe_proxies(list(names), PUBLIC_NAME, environ)
    unreachable = {names[url]: error.reason for url, error in errors.items() if isinstance(error, Unavailable)}
    tried = list(names.values())
    if config.mesh and macos.restricts_local_network():
        tried.append(LAN)
        if await trio.to_thread.run_sync(_is_lan_blocked, config):
            unreachable[LAN] = macos.NO_ROUTE
    return {"reached": [name for name in tried if name not in unreachable], "unreachable": unreachable}


def _is_lan_blocked(config: Config) -> bool:
    if config.peer_listen is not None and config.peer_listen.is_loopback:
        return False
    addresses = [address.ip for found in read_interfaces() if found.is_used for address in found.addresses]
    ipv4 = [str(address) for address in addresses if address.version == 4]
    return bool(ipv4) and all(map(macos.is_local_network_blocked, ipv4))
