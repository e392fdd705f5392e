"""Builds and runs a node's way to its upstreams: module proxies and version control."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from p2pmods.concurrency.supervision import supervised
from p2pmods.gocmd.env import find_go
from p2pmods.mesh.discovery.interfaces import InterfaceKind, read_interfaces
from p2pmods.mesh.discovery.network_watch import MachineWatch
from p2pmods.upstream.goproxy_list import Upstream
from p2pmods.upstream.net.reachability import OfflineState
from p2pmods.upstream.proxy.client import ProxyClient
from p2pmods.upstream.proxy.host_probe import HostProbe
from p2pmods.upstream.vcs.client import VersionControl
from p2pmods.upstream.vcs.errors import HostRule

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.config import Config
    from p2pmods.config.privacy import Privacy
    from p2pmods.gocmd.settings import GoSettings
    from p2pmods.mesh.discovery.interfaces import Interface
    from p2pmods.upstream.limits import UpstreamLimits


class Outside:
    """`url` gives the node's own."""

    def __init__(
        self,
        config: Config,
        environ: Mapping[str, str],
        go: GoSettings,
        privacy: Privacy,
        url: Callable[[], str],
        limits: UpstreamLimits,
    ) -> None:
        offline = OfflineState(forced=config.offline)
        self._client = ProxyClient(
            offline,
            limits=limits,
            environ=environ,
            goauth=partial(go.get, "GOAUTH"),
            strangers=config.swarm.secret is None,
        )
        self._vcs = VersionControl(  # also without a go command here: the shell of a `run` may have one
            find_go(environ),
            config.data / "tmp" / "vcs",
            offline=offline,
            hosts=HostRule(privacy.private, environ=environ),
            vcs_credentials=config.vcs_credentials,
            environ=environ,
            reach=self._client.reach,
            node=lambda: f"{url()}/{config.api_token}" if config.api_token else url(),
        )
        self.upstream = Upstream(
            config.upstream, no_proxy=privacy.no_proxy, client=self._client, vcs=self._vcs, offline=offline
        )
        self._interfaces: list[Interface] | None = None  # which may lead to upstreams, at the last change

    async def start(self, background: Tasks) -> None:
        await background.start(supervised, "version control", self._vcs.run)
        await background.start(supervised, "upstream health check", HostProbe(self._client).run)
        watch = MachineWatch(on_wake=self.upstream.network_changed, on_change=self._look_around)
        await background.start(supervised, "network monitor", watch.run)

    def close(self) -> None:
        self._client.close()

    def _look_around(self) -> None:
        """The interfaces changed; those of containers, which come and go all day, lead to no upstream."""
        before = self._interfaces
        self._interfaces = [one for one in read_interfaces() if one.is_used or one.kind is InterfaceKind.VPN]
        if self._interfaces != before:
            self.upstream.network_changed()
