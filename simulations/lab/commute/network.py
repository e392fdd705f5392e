"""Builds the networks that `oracle.py` describes, and moves laptops between them.

    upstream ── router ─┬─ office, which reaches the upstream only through the router's web proxy
                        ├─ delay ── NAT ── home
                        ├─ delay and loss ── NAT ── cottage, and likewise the hotspot
                        └─ delay and loss ── `tun0` of each laptop that is on a VPN

Every LAN is a bridge in the router's namespace, so a laptop moves when its port joins another bridge.
"""

from __future__ import annotations

import json
import re
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Final

from simulations.lab.commute.oracle import SUBNETS, Lan, Socket, Vpn
from simulations.lab.netns import Host, network_namespaces
from simulations.lab.tunnel import tunnel

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from simulations.lab.commute.oracle import Position
    from simulations.lab.netns import Lab
    from simulations.lab.workstation import Workstation

_DELAYS: Final = {Lan.HOME: 0.005, Lan.COTTAGE: 0.02, Lan.HOTSPOT: 0.03}  # seconds in each direction
_VPN_DELAY: Final = 0.01  # in addition to that of the LAN's uplink
_LOSSY_LINKS: Final = (f"to-{Lan.COTTAGE}", f"to-{Lan.HOTSPOT}", "vpn*")
_LOSS: Final = "numgen random mod 100 < 2 drop"
_ROUTER_RULES: Final = f"""
flush ruleset
table ip commute {{
    chain input {{ type filter hook input priority 0; iifname "to-*" drop; }}
    chain loss {{ type filter hook forward priority -1; }}
    chain forward {{
        type filter hook forward priority 0; policy drop;
        ct state established,related accept
        iifname "to-*" oifname "outside" accept
        iifname "to-*" drop
        ip daddr {{ {SUBNETS[Lan.OFFICE]}.0/24, {SUBNETS[Vpn.ROUTED]}.0/24 }} oifname != "outside" accept
    }}
    chain translate {{ type nat hook postrouting priority 100; ip saddr {SUBNETS[Vpn.NAT]}.0/24 masquerade; }}
}}
"""
_GATEWAY_RULES: Final = (
    'table ip commute { chain translate { type nat hook postrouting priority 100; oifname "tun0" masquerade; }; }'
)
# Multicast ends at the phone, so it costs nothing.
_METER_RULES: Final = """
table ip commute {
    counter used {}
    chain input { type filter hook input priority 0; iifname != "lo" ip daddr != 224.0.0.0/4 counter name used; }
    chain output { type filter hook output priority 0; oifname != "lo" ip daddr != 224.0.0.0/4 counter name used; }
}
"""
_METERED_FILE: Final = ".metered"  # In the home directory. It has NetworkManager's answer.
_ENDPOINT: Final = re.compile(r"(\d+\.\d+\.\d+\.\d+)\S*:(\d+)")


class _ManagedHost(Host):
    """A host whose commands see NetworkManager's directory. `ip netns exec` gives each command its own mounts."""

    def command(self, *arguments: str) -> list[str]:
        line = 'mount -n -t tmpfs tmpfs /run && mkdir /run/NetworkManager && exec "$@"'
        return super().command("sh", "-c", line, "sh", *arguments)


def install_busctl(directory: Path) -> None:
    """Write a stand-in for `busctl`, which reports whether the laptop that runs it is on the hotspot."""
    program = directory / "busctl"
    program.write_text(f'#!/bin/sh\nexec cat "$HOME/{_METERED_FILE}"\n')
    program.chmod(0o755)


@contextmanager
def open_networks(lab: Lab, *, office_refuses: bool) -> Iterator[None]:
    """Add the networks to `lab`. The office's firewall refuses direct connections, or else drops their packets."""
    router = lab.router
    rules = [f'loss {side} "{link}" {_LOSS}' for link in _LOSSY_LINKS for side in ("iifname", "oifname")]
    if office_refuses:
        rules.append('forward iifname "room" meta l4proto tcp reject with tcp reset')
    router.run("nft", _ROUTER_RULES + "".join(f"add rule ip commute {rule}\n" for rule in rules))
    router.run("sysctl", "-qew", "net.bridge.bridge-nf-call-iptables=0")
    with ExitStack() as stack:
        for number, (lan, delay) in enumerate(_DELAYS.items(), start=1):
            gateway = Host(f"{lab.prefix}{lan}", f"100.64.0.{number}")
            stack.enter_context(network_namespaces([gateway.namespace]))
            stack.enter_context(tunnel(gateway, router, f"to-{lan}", delay))
            _ip(
                router,
                f"link add name {lan} up type bridge mcast_snooping 0",
                f"link add name gate-{lan} up master {lan} type veth peer eth0 netns {gateway.namespace}",
                f"link set to-{lan} up",
                f"route add {gateway.address} dev to-{lan}",
            )
            _ip(gateway, *_configuration("eth0", f"{SUBNETS[lan]}.1"))
            _ip(gateway, *_configuration("tun0", gateway.address), "route add default dev tun0")
            gateway.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
            gateway.run("nft", _GATEWAY_RULES)
        yield


class Adapter:
    """A laptop's connection to the networks. It gives the laptop a NetworkManager, and counts its bytes."""

    def __init__(self, lab: Lab, laptop: Workstation) -> None:
        index = [host.namespace for host in lab.hosts].index(laptop.host.namespace)
        self._host = lab.hosts[index]
        self._router = lab.router
        self._port = f"port{index + 1}"
        self._vpn_port = f"vpn{index + 1}"
        self._metered_file = laptop.directory / _METERED_FILE
        self._lan_position: Position | None = None
        self._vpn = ExitStack()
        self._sleep = ExitStack()
        self._host.run("nft", _METER_RULES)
        laptop.host = _ManagedHost(laptop.host.namespace, laptop.host.address, laptop.host.hostname)

    def leave_for(self, position: Position | None) -> None:
        """Disconnect without warning, and sleep or wake up. The LAN stays up if only the VPN is to reconnect."""
        if position is None:
            self._sleep.enter_context(self._host.paused())
        self._vpn.close()
        old = self._lan_position
        if not (old and position and position.vpn and (old.lan, old.lease) == (position.lan, position.lease)):
            _ip(self._host, "link set eth0 down", "addr flush eth0")
            self._lan_position = None
        if position is not None:
            self._sleep.close()

    def arrive(self, position: Position) -> None:
        if self._lan_position is None:
            self._join_lan(position)
        if position.vpn:
            port = self._vpn_port
            self._vpn.enter_context(tunnel(self._host, self._router, port, _DELAYS[position.lan] + _VPN_DELAY))
            _ip(self._router, f"addr add {SUBNETS[position.vpn]}.1/32 dev {port}", f"link set {port} up")
            _ip(self._router, f"route add {position.vpn_address} dev {port}")
            _ip(self._host, *_configuration("tun0", position.vpn_address), "route add 10.0.0.0/8 dev tun0")

    def _join_lan(self, position: Position) -> None:
        self._metered_file.write_text("u 3\n" if position.is_metered else "u 4\n")
        bridge = "room" if position.lan is Lan.OFFICE else position.lan
        isolation = f"link set {self._port} type bridge_slave isolated {'on' if position.is_metered else 'off'}"
        _ip(self._router, f"link set {self._port} master {bridge}", isolation)
        self._host.run("sysctl", "-qw", "net.ipv4.conf.eth0.arp_notify=1")  # A DHCP client announces its address.
        _ip(self._host, *_configuration("eth0", position.address), f"route add default via {SUBNETS[position.lan]}.1")
        self._lan_position = position

    def used_bytes(self) -> int:
        """Return the size of all IP packets that the laptop has sent and received."""
        items = json.loads(self._host.output("nft", "--json", "list", "counters"))["nftables"]
        return int(items[-1]["counter"]["bytes"])

    def sockets(self) -> list[Socket]:
        lines = self._host.output("ss", "-Htn", "state", "established").splitlines()
        ends = filter(None, map(_ENDPOINT.findall, lines))
        return [Socket(near[0], int(near[1]), far[0], int(far[1])) for near, far in ends]

    def close(self) -> None:
        self._vpn.close()
        self._sleep.close()


def _configuration(device: str, address: str) -> list[str]:
    return [f"addr add {address}/24 dev {device}", f"link set {device} up"]


def _ip(host: Host, *commands: str) -> None:
    host.run("sh", "-c", " && ".join(f"ip {command}" for command in commands))
