"""Builds the clients for the node's upstream: module proxies and version control hosts."""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

from p2pmods.base.concurrency.supervision import supervised
from p2pmods.base.errors import StoreError
from p2pmods.go.gocmd.run_go import find_go
from p2pmods.mesh.discovery.interfaces import InterfaceKind, read_interfaces
from p2pmods.mesh.discovery.network_watch import MachineWatch
from p2pmods.node.health import CheckedClock
from p2pmods.proxy.maintenance.disk_limit import limit_in_bytes
from p2pmods.sources.upstream.clearance import may_request
from p2pmods.sources.upstream.goproxy_list import Upstream
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.net.login_guard import LoginGuard
from p2pmods.sources.upstream.net.login_history import LoginHistory
from p2pmods.sources.upstream.proxy.client import ProxyClient
from p2pmods.sources.upstream.proxy.outage_probe import OutageProbe
from p2pmods.sources.upstream.vcs.client import VersionControl
from p2pmods.sources.upstream.vcs.errors import InternalHostGuard
from p2pmods.sources.upstream.vcs.logins import RejectedLogins
from p2pmods.store.datadir.layout import Layout

if TYPE_CHECKING:
    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.mesh.discovery.interfaces import Interface
    from p2pmods.node.builders.core import CoreParts, NodeContext

_INTERNAL_KINDS: Final = (InterfaceKind.LOOPBACK, InterfaceKind.BRIDGE, InterfaceKind.CONTAINER)


@dataclass(frozen=True, slots=True, kw_only=True)
class UpstreamParts:
    """The result of `build_upstream`."""

    client: Upstream  # tries the entries of GOPROXY in order, through the two clients below
    proxy: ProxyClient
    vcs: VersionControl
    clock: CheckedClock
    logins: LoginHistory

    async def start(self, background: Tasks) -> None:
        """Start the background tasks of the clients."""
        await background.start(supervised, "version control", self.vcs.run)
        await background.start(supervised, "upstream health check", OutageProbe(self.proxy).run)
        watch = MachineWatch(on_wake=self.client.network_changed, on_change=_InterfaceFilter(self.client).on_change)
        await background.start(supervised, "network monitor", watch.run)


def build_upstream(context: NodeContext, core: CoreParts) -> UpstreamParts:
    """Build the upstream clients. The caller must close `proxy` after all tasks have ended."""
    config, environ = context.config, context.environ
    reachability = HostReachability(forced=config.offline)
    logins = LoginHistory(config.data)
    proxy = ProxyClient(
        reachability,
        limits=context.limits.upstream,
        clearance=partial(may_request, core.privacy),
        network=core.network,
        environ=environ,
        goauth=partial(core.go_settings.get, "GOAUTH"),
        logins=LoginGuard(logins),
        has_cooldown=lambda: context.rules.cooldown()[0] > 0,
        public_peers=core.swarms.may_serve_strangers,
    )
    # Built even if the node finds no `go` command, because the environment of a `p2pmods run` may have one.
    vcs = VersionControl(
        find_go(environ),
        config.data / "tmp" / "vcs",
        reachability=reachability,
        limits=context.limits.vcs,
        hosts=InternalHostGuard(core.privacy.private, routes=proxy.web_routes),
        vcs_credentials=config.vcs_credentials,
        environ=environ,
        host_checker=proxy.host_checker,
        node_url=lambda: f"{context.url}/{core.sessions.own_token}" if config.needs_token else context.url,
        clones=Layout(config.data).clones,
        max_clone_bytes=partial(_max_clone_bytes, context),
        rejected_logins=RejectedLogins(config.data),
    )
    client = Upstream(core.privacy, client=proxy, vcs=vcs, reachability=reachability)
    return UpstreamParts(client=client, proxy=proxy, vcs=vcs, clock=CheckedClock(client.statistics), logins=logins)


def _max_clone_bytes(context: NodeContext) -> float:
    """Return the part of `disk_limit` that the store does not use, so that a clone never displaces a zip. Blocks."""
    if context.store.low_space_message() is not None:
        return 0
    limit = limit_in_bytes(context.config.disk_limit, context.config.data)
    if limit is None:
        return math.inf
    try:
        statistics = context.store.counts.statistics()
    except StoreError:
        return 0
    return limit - statistics.unshared_bytes


class _InterfaceFilter:
    """Tells the upstream client about changes to the network interfaces that can lead to an upstream.

    Container interfaces are ignored: they come and go all day, and each change would close the idle connections.
    """

    def __init__(self, upstream: Upstream) -> None:
        self._upstream = upstream
        self._interfaces: list[Interface] | None = None  # the relevant interfaces at the last change

    def on_change(self) -> None:
        before = self._interfaces
        interfaces = read_interfaces()
        self._upstream.has_network = any(map(_leads_outside, interfaces))
        self._interfaces = [found for found in interfaces if found.is_used or found.kind is InterfaceKind.VPN]
        if self._interfaces != before:
            self._upstream.network_changed()


def _leads_outside(interface: Interface) -> bool:
    return interface.kind not in _INTERNAL_KINDS and not all(address.is_link_local for address in interface.addresses)
