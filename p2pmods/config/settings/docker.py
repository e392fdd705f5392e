"""Find Docker's bridges for the `docker` setting, and tell the user how containers reach the node."""

from __future__ import annotations

import ipaddress
import re
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.problems import Problem
from p2pmods.base.suggested_commands import quoted, suggest
from p2pmods.base.system.files import read_regular
from p2pmods.base.system.linux_links import Link, read_links
from p2pmods.config.state.declared_files import DeclaredFile

if TYPE_CHECKING:
    from p2pmods.config.settings.settings import Config

BRIDGE_NAME: Final = "docker0"
DEFAULT_BRIDGE_HOST: Final = "172.17.0.1"  # the address that Docker gives that bridge, unless it is in use
USER_BRIDGES: Final = "br-+"  # how a firewall rule names the bridges of Compose and `docker network create`
HOST_NAME: Final = "host.docker.internal"  # what containers call the host, if they are given a name for it
NO_BRIDGE: Final = Problem(
    f"there is no Docker bridge ({BRIDGE_NAME}) yet", "start Docker; the node serves the bridge as soon as it appears"
)
UFW_DIRECTORY: Final = Path("/etc/ufw")
_MAX_UFW_FILE_SIZE: Final = 64 << 10  # bytes
_USER_BRIDGE_NAME: Final = re.compile(r"br-[0-9a-f]{12}")
_PORT_NAME: Final = re.compile(r"veth[0-9a-f]{7}")  # LXD, Podman and libvirt name their ports differently.


@dataclass(frozen=True, slots=True)
class Bridge:
    """One of Docker's bridges, with the host's address on it. `index` changes when it is created again.

    `uplink` names a port that does not lead to a container, and so may lead to the LAN.
    """

    address: ipaddress.IPv4Interface
    index: int
    name: str = BRIDGE_NAME
    uplink: str | None = None

    @property
    def host(self) -> str:
        return str(self.address.ip)

    @property
    def firewall_name(self) -> str:
        """The interface in a firewall rule that still applies when Docker creates the bridge again."""
        return USER_BRIDGES if _USER_BRIDGE_NAME.fullmatch(self.name) else self.name


def find_bridges(config: Config) -> list[Bridge] | Problem:
    """Return the bridges to serve, the default one first, or why a node with these settings can serve none."""
    if sys.platform != "linux":
        advice = f"for Docker Desktop, run `{suggest(f'config set allowed_hosts {HOST_NAME}')}` instead"
        return Problem("only Docker on Linux has a bridge on the host", advice)
    try:
        found = read_bridges()
    except OSError as error:
        return Problem(f"cannot list the network interfaces: {error}", "allow the node to use netlink sockets")
    if not found:
        return NO_BRIDGE
    bridges = [bridge for bridge in found if bridge.uplink is None]
    if not bridges:
        return Problem(f"{found[0].name} is connected to the LAN", f"remove {found[0].uplink} from that bridge")
    if config.listen.host in ("0.0.0.0", bridges[0].host):  # noqa: S104 - compared, not bound
        text = f"`listen` ({config.listen}) already uses the port on the Docker bridge"
        return Problem(text, f"run `{suggest('config unset listen')}`, unless other machines need it")
    return bridges


def read_bridges() -> list[Bridge]:
    """Return Docker's bridges that have an IPv4 address, the default one first. Raises OSError."""
    import ifaddr

    links = list(read_links())
    addresses = {adapter.name: [ip for ip in adapter.ips if ip.is_IPv4] for adapter in ifaddr.get_adapters()}
    bridges = []
    for link in links:
        if link.kind != "bridge" or not (ips := addresses.get(link.name)):
            continue
        ports = [port for port in links if port.master == link.index]
        if _is_dockers(link, ports):
            address = ipaddress.IPv4Interface(f"{ips[0].ip}/{ips[0].network_prefix}")
            uplinks = (port.name for port in ports if port.kind != "veth" or not port.name.startswith("veth"))
            bridges.append(Bridge(address, link.index, link.name, next(uplinks, None)))
    return sorted(bridges, key=lambda bridge: (bridge.name != BRIDGE_NAME, bridge.index))


def _is_dockers(bridge: Link, ports: list[Link]) -> bool:
    """Recognize a bridge of Docker's by its name or, because a user can choose that, by the names of its ports."""
    if bridge.name == BRIDGE_NAME or _USER_BRIDGE_NAME.fullmatch(bridge.name):
        return True
    return bool(ports) and all(_PORT_NAME.fullmatch(port.name) for port in ports)


def host_to_hold(config: Config, earlier: str | None) -> str | None:
    """Return the IP address on which systemd should listen for containers. `earlier` applies while Docker is down."""
    if not (config.docker and config.listen.is_loopback):
        return None
    bridges = find_bridges(config)
    if bridges == NO_BRIDGE:
        return earlier or DEFAULT_BRIDGE_HOST
    return None if isinstance(bridges, Problem) else bridges[0].host


def connection_marker(data: Path, firewall_name: str, port: int) -> Path:
    """Return the file that the node touches when a container on such a bridge has passed the firewall."""
    return data / DeclaredFile.CONTAINERS.file_name / f"{firewall_name}.{port}"


def is_ufw_enabled() -> bool:
    """Return whether the ufw firewall is turned on, or may be. Only root can read its rules."""
    try:
        text = read_regular(UFW_DIRECTORY / "ufw.conf", _MAX_UFW_FILE_SIZE)
    except OSError as error:
        return not isinstance(error, FileNotFoundError)
    return re.search(rb"""(?im)^\s*ENABLED=["']?yes""", text) is not None


def build_advice(url: str) -> str:
    """Return how to make `docker build` use the listener at `url`, as the text of a hint."""
    advice = "add `ARG GOPROXY` to your Dockerfile, and build with"
    if is_ufw_enabled():
        return (
            f"{advice} `docker build --network host --build-arg GOPROXY={quoted(url)} .`; that passes ufw, but lets "
            f"the build reach this machine's local ports and private modules "
            f"(`{suggest('doctor')}` has an alternative)"
        )
    return f"{advice} `docker build --build-arg GOPROXY={quoted(url)} .`"


def docker_build_hint(config: Config) -> str | None:
    """Return how to build with the node, or why containers cannot reach it. It is None if `docker` is off.

    The result may end in a `hint:` line.
    """
    if not config.docker:
        return None
    bridges = find_bridges(config)
    if isinstance(bridges, Problem):
        return str(bridges._replace(text=f"Containers cannot use the node: {bridges.text}."))
    if not config.listen.port:
        return f"The node picks its port when it starts, and `{suggest('status')}` then shows the flag for Docker."
    return f"To use the node in Docker, {build_advice(f'http://{bridges[0].host}:{config.listen.port}')}"
