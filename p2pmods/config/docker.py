"""Find Docker's default bridge for the `docker` setting, and tell the user how containers reach the node."""

from __future__ import annotations

import ipaddress
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.problems import Problem
from p2pmods.suggested_commands import suggest

if TYPE_CHECKING:
    from p2pmods.config.settings import Config

BRIDGE_NAME: Final = "docker0"
HOST_NAME: Final = "host.docker.internal"  # what containers call the host, if they are given a name for it
NO_BRIDGE: Final = Problem(
    f"there is no Docker bridge ({BRIDGE_NAME}) yet", "start Docker; the node serves the bridge as soon as it appears"
)
_SYSFS: Final = Path("/sys/class/net")


@dataclass(frozen=True, slots=True)
class Bridge:
    """The host's address on the bridge, with its subnet. `index` changes when the bridge is created again."""

    address: ipaddress.IPv4Interface
    index: int

    @property
    def host(self) -> str:
        return str(self.address.ip)

    def has_client(self, host: str) -> bool:
        """Return whether the IP address `host` is in the bridge's subnet."""
        return ipaddress.ip_address(host) in self.address.network


def find_bridge(config: Config) -> Bridge | Problem:
    """Return the bridge, or why a node with these settings cannot listen on it."""
    if sys.platform != "linux":
        advice = f"for Docker Desktop, run `{suggest(f'config set allowed_hosts {HOST_NAME}')}` instead"
        return Problem("only Docker on Linux has a bridge on the host", advice)
    if (bridge := read_bridge()) is None:
        return NO_BRIDGE
    if any((_SYSFS / BRIDGE_NAME).glob("lower_*/device")):
        return Problem(f"{BRIDGE_NAME} is connected to the LAN", "remove the network card from that bridge")
    if config.listen.host in ("0.0.0.0", bridge.host):  # noqa: S104 - compared, not bound
        text = f"`listen` ({config.listen}) already uses the port on the Docker bridge"
        return Problem(text, f"run `{suggest('config unset listen')}`, unless other machines need it")
    return bridge


def read_bridge() -> Bridge | None:
    """Return the bridge, or None if it does not exist or has no IPv4 address."""
    import ifaddr

    try:
        adapters = [adapter for adapter in ifaddr.get_adapters() if adapter.name == BRIDGE_NAME]
    except OSError:
        return None
    for adapter in adapters:
        for ip in adapter.ips:
            if ip.is_IPv4:
                return Bridge(ipaddress.IPv4Interface(f"{ip.ip}/{ip.network_prefix}"), adapter.index or 0)
    return None


def build_advice(url: str) -> str:
    """Return how to make `docker build` use the listener at `url`, as the text of a hint."""
    return f"add `ARG GOPROXY` to your Dockerfile, and build with `docker build --build-arg GOPROXY={url} .`"


def docker_build_hint(config: Config) -> str | None:
    """Return how to build with the node, or why containers cannot reach it. It is None if `docker` is off.

    The result may end in a `hint:` line.
    """
    if not config.docker:
        return None
    bridge = find_bridge(config)
    if isinstance(bridge, Problem):
        return str(bridge._replace(text=f"Containers cannot use the node: {bridge.text}."))
    if not config.listen.port:
        return f"The node picks its port when it starts, and `{suggest('status')}` then shows the flag for Docker."
    return f"To use the node in Docker, {build_advice(f'http://{bridge.host}:{config.listen.port}')}"
