"""Classifies this machine's network interfaces, and determines the addresses at which this node can be reached."""

from __future__ import annotations

import ipaddress
import re
import sys
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Final

import ifaddr

from p2pmods.base.system.battery import on_mains
from p2pmods.base.system.files import open_for_reading
from p2pmods.base.util.addresses import parse_ip
from p2pmods.config.values.values import Address
from p2pmods.mesh.discovery.os_adapter_details import Adapter, macos_functional_type, windows_adapters
from p2pmods.protocol.identity.records import MAINS, MAX_ENDPOINTS, WIRED, Endpoint

if TYPE_CHECKING:
    from collections.abc import Iterable


_MAX_SYSFS_FILE_SIZE: Final = 4096  # bytes; a file in /sys is at most one page
_LOOPBACK_FLAG: Final = 0x8  # IFF_* of linux/if.h
_POINT_TO_POINT_FLAG: Final = 0x10
_NO_ARP_FLAG: Final = 0x80
_ETHERNET: Final = 1  # ARPHRD_* of linux/if_arp.h
_INFINIBAND: Final = 32


class InterfaceKind(StrEnum):
    """The kind of network that an interface connects to.

    Linux reports it in /sys/class/net, and Windows and macOS through the adapter's type. It is guessed from the name
    on other systems, and when /sys shows a different network namespace than this process's.
    """

    WIRED = "wired"
    WIFI = "wifi"
    LAN = "lan"  # wired or Wi-Fi, but not known which
    LOOPBACK = "loopback"
    BRIDGE = "bridge"  # connects containers or virtual machines, with no LAN behind it
    CONTAINER = "container"  # the host's end of a container's veth pair
    VPN = "vpn"
    MOBILE = "mobile"
    VIRTUAL = "virtual"

    @property
    def is_lan(self) -> bool:
        """Whether the mesh uses this kind by default. VPNs, bridges and containers are used only on request."""
        return self in (InterfaceKind.WIRED, InterfaceKind.WIFI, InterfaceKind.LAN)


_DEVTYPES: Final = {
    "wlan": InterfaceKind.WIFI,
    "wwan": InterfaceKind.MOBILE,
    "wireguard": InterfaceKind.VPN,
    "vxlan": InterfaceKind.CONTAINER,
    "geneve": InterfaceKind.CONTAINER,
    "macvtap": InterfaceKind.CONTAINER,
    "ppp": InterfaceKind.VPN,
    "vlan": InterfaceKind.WIRED,
    "macvlan": InterfaceKind.WIRED,
    "ipvlan": InterfaceKind.WIRED,
    "bond": InterfaceKind.WIRED,
    "team": InterfaceKind.WIRED,
}

# IF_TYPE_* from Windows' ipifcons.h. Ethernet is omitted, because drivers of all kinds claim that type.
_IF_TYPES: Final = {
    23: InterfaceKind.VPN,  # PPP: Windows' built-in VPNs, SonicWall
    24: InterfaceKind.LOOPBACK,
    53: InterfaceKind.VPN,  # PROP_VIRTUAL: Wintun, WireGuard, OpenVPN
    71: InterfaceKind.WIFI,
    131: InterfaceKind.VPN,  # TUNNEL
    237: InterfaceKind.MOBILE,
    243: InterfaceKind.MOBILE,
    244: InterfaceKind.MOBILE,
}

# IFRTYPE_FUNCTIONAL_WIRED and IFRTYPE_FUNCTIONAL_WIFI_INFRA on macOS, which names both kinds en0, en1 and so on.
_FUNCTIONAL_TYPES: Final = {2: InterfaceKind.WIRED, 3: InterfaceKind.WIFI}

# The first matching pattern wins. Unix has short interface names; Windows has the driver's description.
_NAME_PATTERNS: Final = (
    (r"lo[0-9]*|.*\bloopback\b.*", InterfaceKind.LOOPBACK),
    (r"(tun|tap|utun|wg|ppp|ipsec|gif|stf|zt|tailscale|nordlynx|proton)[0-9a-z]*", InterfaceKind.VPN),
    (
        r".*\b(vpn|tap|tunnel|wireguard|wintun|tailscale|zerotier|anyconnect|fortinet|wan miniport|ppp)\b.*",
        InterfaceKind.VPN,
    ),
    (r".*\b(openvpn|pangp|globalprotect|juniper|sonicwall)\b.*", InterfaceKind.VPN),
    (r"(veth|cali|cni|flannel|lxc|vnet|vmenet|vmnet|azv|nodelocaldns|kube-)[0-9a-z._-]*", InterfaceKind.CONTAINER),
    (r"(docker|virbr|lxdbr|br-|bridge|podman|vboxnet|vnic)[0-9a-z._-]*", InterfaceKind.BRIDGE),
    (r".*\b(hyper-v virtual ethernet|virtualbox|vmware virtual|vmnet[0-9]*)\b.*", InterfaceKind.BRIDGE),
    (r"(awdl|llw|anpi|ap|p2p|dummy|ifb|sit|ip6tnl|ip_vti)[0-9]*", InterfaceKind.VIRTUAL),
    (r".*\b(wi-fi direct|bluetooth|teredo|isatap|6to4)\b.*", InterfaceKind.VIRTUAL),
    (r"(wwan|rmnet)[0-9a-z_]*|.*\bmobile broadband\b.*", InterfaceKind.MOBILE),
    (r"(wl|wifi)[0-9a-z]*|.*\b(wi-?fi|wireless|wlan|802\.11[a-z]*)\b.*", InterfaceKind.WIFI),
)
_BY_NAME: Final = tuple((re.compile(pattern, re.IGNORECASE), kind) for pattern, kind in _NAME_PATTERNS)


def kind_by_name(name: str) -> InterfaceKind:
    """Guess the kind from an interface's name or description. The default is LAN."""
    return next((kind for pattern, kind in _BY_NAME if pattern.fullmatch(name)), InterfaceKind.LAN)


def kind_on_windows(description: str, adapter: Adapter, all_adapters: Iterable[Adapter]) -> InterfaceKind:
    """Return the kind of a Windows adapter, given all adapters of the machine.

    A software adapter that claims to be Ethernet leads to the LAN if it has the MAC address of a physical card, as a
    Hyper-V external switch, a bridge and a NIC team do. Otherwise it is a VPN, unless its description says something
    else.
    """
    guessed = kind_by_name(description)
    if not guessed.is_lan and guessed is not InterfaceKind.BRIDGE:
        return guessed
    if adapter.if_type in _IF_TYPES:
        return _IF_TYPES[adapter.if_type]
    cards = {card.mac: card for card in all_adapters if card.is_hardware}
    if not cards:  # This is a container or a virtual machine.
        return InterfaceKind.LAN
    if guessed is InterfaceKind.BRIDGE and (adapter.is_hardware or adapter.mac not in cards):
        return guessed
    if adapter.mac not in cards:
        return InterfaceKind.VPN
    return _IF_TYPES.get(
        cards[adapter.mac].if_type, guessed if guessed is InterfaceKind.WIFI else InterfaceKind.WIRED
    )


def kind_by_sysfs(root: Path, name: str, index: int) -> InterfaceKind | None:
    """Return the kind according to `root` (/sys/class/net), or None if it has no such interface with this index."""
    directory = root / name
    if "/" in name or _read_number(directory / "ifindex") != index:
        return None
    flags = _read_number(directory / "flags") or 0
    if flags & _LOOPBACK_FLAG:
        return InterfaceKind.LOOPBACK
    if (directory / "bridge").is_dir():
        return InterfaceKind.WIRED if _has_hardware_port(root, directory) else InterfaceKind.BRIDGE
    if (directory / "tun_flags").exists():
        return InterfaceKind.VPN
    if (directory / "phy80211").exists() or (directory / "wireless").exists():
        return InterfaceKind.WIFI
    kind = _DEVTYPES.get(_devtype(directory))
    return kind or _kind_without_devtype(root, directory, flags)


def _kind_without_devtype(root: Path, directory: Path, flags: int) -> InterfaceKind:
    """Return the kind of an interface without a device type: hardware, a veth pair, a tunnel or a dummy."""
    if flags & _POINT_TO_POINT_FLAG:
        return InterfaceKind.VPN
    if flags & _NO_ARP_FLAG or _read_number(directory / "type") not in (_ETHERNET, _INFINIBAND):
        return InterfaceKind.VIRTUAL
    if (directory / "device").exists():
        return InterfaceKind.WIRED
    if _read_number(directory / "iflink") == _read_number(directory / "ifindex"):
        return _kind_of_software_adapter(root)
    # This is one end of a veth pair. It leads to a container if it is in a bridge or the machine has hardware
    # interfaces. In a network namespace without hardware, it is the uplink.
    if (directory / "master").exists() or _has_hardware(root):
        return InterfaceKind.CONTAINER
    return InterfaceKind.WIRED


def _kind_of_software_adapter(root: Path) -> InterfaceKind:
    """Return the kind of an Ethernet interface that has neither hardware nor another end.

    It may lead to the LAN, as an Open vSwitch port does, or to virtual machines. It is used after any real adapter.
    """
    has_wifi = any(_devtype(directory) == "wlan" for directory in root.iterdir())
    return InterfaceKind.LAN if has_wifi or _has_hardware(root) else InterfaceKind.WIRED


def _has_hardware(root: Path) -> bool:
    return any((directory / "device").exists() for directory in root.iterdir())


def _has_hardware_port(root: Path, bridge: Path) -> bool:
    """Return whether a bridge has a hardware port, as on a host whose virtual machines share its LAN."""
    return any((root / port.name / "device").exists() for port in (bridge / "brif").glob("*"))


def _devtype(directory: Path) -> str:
    lines = _read_text(directory / "uevent").splitlines()
    return next((line.removeprefix("DEVTYPE=") for line in lines if line.startswith("DEVTYPE=")), "")


def _read_number(path: Path) -> int | None:
    try:
        return int(_read_text(path), 0)
    except ValueError:
        return None


def _read_text(path: Path) -> str:
    try:
        with open_for_reading(path) as file:
            return file.read(_MAX_SYSFS_FILE_SIZE).decode("utf-8", "replace").strip()
    except OSError:
        return ""


IPAddress = ipaddress.IPv4Address | ipaddress.IPv6Address
IPNetwork = ipaddress.IPv4Network | ipaddress.IPv6Network
IPInterface = ipaddress.IPv4Interface | ipaddress.IPv6Interface

MAX_INTERFACES: Final = 256  # A container host may have thousands, which the mesh does not use.
_SYSFS: Final = Path("/sys/class/net")
# On an IPv6-only network, every machine gives itself the same IPv4 placeholder from this range (RFC 7335).
PLACEHOLDERS: Final = ipaddress.IPv4Network("192.0.0.0/29")

_PREFERENCE: Final = (InterfaceKind.WIRED, InterfaceKind.WIFI, InterfaceKind.LAN)


@dataclass(frozen=True, slots=True)
class Interface:
    """A network interface, with its addresses and subnets and whether the mesh uses it."""

    name: str
    index: int
    kind: InterfaceKind
    addresses: tuple[IPInterface, ...]
    is_used: bool
    alias: str = field(default="", compare=False)

    @property
    def label(self) -> str:
        """The name that the user knows. On Windows, `name` is a GUID."""
        return self.alias or self.name


@dataclass(frozen=True, slots=True)
class LocalAddresses:
    """This node's own addresses.

    - `endpoints` go into its signed record.
    - `announced` are the IP addresses that it announces over mDNS.
    - `multicast` has one IP address for each interface in use, on which mDNS runs. An interface whose IPv4 address
      is only link-local or a placeholder has an IPv6 address too.
    - `preferred` are the IP addresses to put in a URL, best first. They are IPv6 only where IPv4 is not configured.
    - `subnets` and `kinds` describe the interfaces in use.
    - `vpn_addresses` are this machine's VPN addresses, except one that the user chose to listen on.
    - `tunnels` has one endpoint on each VPN interface on which the node listens.
    - `interfaces` lists all interfaces, used or not. Comparisons ignore it, because container interfaces come and go
      constantly.
    """

    endpoints: tuple[Endpoint, ...]
    announced: tuple[str, ...]
    multicast: tuple[str, ...]
    subnets: tuple[IPNetwork, ...]
    kinds: frozenset[InterfaceKind]
    port: int
    vpn_addresses: frozenset[str] = frozenset()
    tunnels: tuple[Endpoint, ...] = ()
    preferred: tuple[str, ...] = ()
    interfaces: tuple[Interface, ...] = field(default=(), compare=False)

    @property
    def team_endpoints(self) -> tuple[Endpoint, ...]:
        """The endpoints to give a teammate, best first. At home, only a tunnel's can be reached from the office."""
        return tuple(dict.fromkeys([*self.endpoints[:1], *self.tunnels, *self.endpoints]))

    @property
    def best(self) -> Address:
        return Address(self.announced[0] if self.announced else "127.0.0.1", self.port)

    @property
    def is_loopback_only(self) -> bool:
        """Whether only this machine can reach the node."""
        return all(ipaddress.ip_address(host).is_loopback for host in self.announced)

    def is_on_local_subnet(self, host: str) -> bool:
        """Return whether `host` is an IP address that is in one of `subnets` or is link-local."""
        if (address := parse_ip(host)) is None:
            return False
        return address.is_link_local or any(address in subnet for subnet in self.subnets)

    def still_has(self, host: str, before: LocalAddresses) -> bool:
        """Return whether connections from the local address `host` (scope allowed) outlast `before`."""
        index = self._interface_index(host)
        return index is not None and before._interface_index(host) in (index, None)

    def _interface_index(self, host: str) -> int | None:
        bare = host.partition("%")[0]
        return next((i.index for i in self.interfaces if any(str(ip.ip) == bare for ip in i.addresses)), None)

    def is_on_same_networks(self, before: LocalAddresses) -> bool:
        """Return whether only IPv6 addresses within the same prefixes have changed, as temporary ones do daily."""
        return self.kinds == before.kinds and self._attachments() == before._attachments()

    def _attachments(self) -> set[tuple[int, IPInterface | IPNetwork]]:
        # Windows reports a temporary address with a prefix length of 128.
        return {
            (interface.index, ip if ip.version == 4 else ipaddress.IPv6Network((int(ip), 64), strict=False))
            for interface in self.interfaces
            if interface.is_used or interface.kind is InterfaceKind.VPN
            for ip in interface.addresses
        }

    def is_local_or_internal(self, host: str) -> bool:
        """Return whether `host` is on a local subnet or any private network, and so is not on the internet."""
        address = parse_ip(host)
        return address is not None and (address.is_private or self.is_on_local_subnet(host))


def read_interfaces(*, sysfs: Path = _SYSFS) -> tuple[Interface, ...]:
    """Return the interfaces that have an address. Raise OSError on failure."""
    found, windows = [], windows_adapters()
    for adapter in ifaddr.get_adapters():
        name, index = adapter.name, adapter.index or 0
        kind = kind_by_sysfs(sysfs, name, index) if sys.platform == "linux" else None
        if index in windows:
            if not windows[index].is_up:
                continue
            kind = kind_on_windows(adapter.nice_name, windows[index], windows.values())
        kind = kind or kind_by_name(adapter.nice_name)
        if kind is InterfaceKind.LAN:
            kind = _FUNCTIONAL_TYPES.get(macos_functional_type(name) or 0, kind)
        addresses = tuple(sorted(map(_ip_interface, adapter.ips), key=lambda ip: (ip.version, ip)))
        alias = adapter.ips[0].nice_name if adapter.ips else ""
        found.append(Interface(name, index, kind, addresses, kind.is_lan, alias))
    # Put the interfaces in use first, so that MAX_INTERFACES never cuts them off.
    found.sort(key=lambda interface: (not interface.is_used, interface.index, interface.name))
    return tuple(found[:MAX_INTERFACES])


def _ip_interface(ip: ifaddr.IP) -> IPInterface:
    host = ip.ip if isinstance(ip.ip, str) else ip.ip[0].partition("%")[0]
    return ipaddress.ip_interface(f"{host}/{ip.network_prefix}")


def select_addresses(
    interfaces: Iterable[Interface], listen_host: str, port: int, *, is_dual_stack: bool = False
) -> LocalAddresses:
    """Return the addresses of a node that listens on `listen_host`.

    `listen_host` is an IP address, "" for all addresses, or 0.0.0.0 or :: for all addresses of one family. The result
    has loopback addresses only if the node listens on one or there are no others.

    With `is_dual_stack`, mDNS also uses IPv6 where IPv4 is configured. That doubles its traffic.
    """
    interfaces = sorted(interfaces, key=lambda interface: _rank(interface.kind))
    listening = ipaddress.ip_address(listen_host) if listen_host else None
    if listening is None or listening.is_unspecified:
        used = [interface for interface in interfaces if interface.is_used]
        version = listening.version if listening else None
        vpns = _addresses_by_interface([i for i in interfaces if i.kind is InterfaceKind.VPN], version)
        tunnels = [ip.ip for _, ips in vpns for ip in [ip for ip in ips if _can_be_dialed(ip.ip)][:1]]
        selected = _addresses_by_interface(used, version) or _addresses_by_interface(
            [i for i in interfaces if i.kind is InterfaceKind.LOOPBACK], version
        )
    else:  # The user chose this address, so the interface's kind does not matter.
        selected = [(i, [ip for ip in i.addresses if ip.ip == listening]) for i in interfaces]
        tunnels = []
    addresses = [ip for _, ips in selected for ip in ips]
    addresses.sort(key=lambda ip: ip.is_link_local)  # An adapter that got no DHCP lease rarely leads to anyone.
    hosts = [str(ip.ip) for ip in addresses if _can_be_dialed(ip.ip)][:MAX_ENDPOINTS]
    preferred = [ip for _, ips in selected for ip in _preferred(ips)]
    multicast = [ip for _, ips in selected for ip in _multicast_addresses(ips, is_dual_stack=is_dual_stack)]
    if listening is None:  # Neighbors that have IPv4 listen only to IPv4, for which a placeholder is a valid source.
        multicast += _placeholders(interface for interface, _ in selected)
    return LocalAddresses(
        endpoints=tuple(Endpoint(host, port) for host in hosts),
        # Fall back to link-local addresses, which work in mDNS because the receiver knows which link the response
        # came from.
        announced=tuple(hosts or [str(ip.ip) for ip in addresses][:MAX_ENDPOINTS]),
        multicast=tuple(str(ip.ip) for ip in multicast),
        subnets=tuple(dict.fromkeys(ip.network for ip in addresses)),
        kinds=frozenset(interface.kind for interface, ips in selected if ips),
        port=port,
        vpn_addresses=frozenset(str(ip.ip) for i in interfaces if i.kind is InterfaceKind.VPN for ip in i.addresses)
        - {str(listening)},
        tunnels=tuple(Endpoint(str(host), port) for host in tunnels),
        preferred=tuple(str(ip.ip) for ip in addresses if ip in preferred)[:MAX_ENDPOINTS],
        interfaces=tuple(interfaces),
    )


def read_local_addresses(
    listen: Address | None, port: int, only_index: int | None = None
) -> tuple[LocalAddresses, int]:
    """Return the current addresses and record flags of a node that listens on `listen` (None for all) and `port`.

    With `only_index`, the node uses no other interface. That is a guest network, where some may have only IPv6.
    """
    interfaces = read_interfaces()
    if only_index is not None:
        interfaces = tuple(interface for interface in interfaces if interface.index == only_index)
    host = listen.host if listen is not None else ""
    addresses = select_addresses(interfaces, host, port, is_dual_stack=only_index is not None)
    return addresses, record_flags(interfaces, mains=on_mains())


def _rank(kind: InterfaceKind) -> int:
    return _PREFERENCE.index(kind) if kind in _PREFERENCE else len(_PREFERENCE)


def _addresses_by_interface(
    interfaces: list[Interface], version: int | None
) -> list[tuple[Interface, list[IPInterface]]]:
    """Pair each interface with its addresses of this IP version (None for any), omitting interfaces with none."""

    def is_wanted(ip: IPInterface) -> bool:
        return version in (None, ip.version) and ip.ip not in PLACEHOLDERS

    selected = [(interface, list(filter(is_wanted, interface.addresses))) for interface in interfaces]
    return [(interface, ips) for interface, ips in selected if ips]


def _preferred(ips: list[IPInterface]) -> list[IPInterface]:
    """Return an interface's IPv4 addresses, and its IPv6 addresses too unless the network has configured IPv4.

    Windows and macOS give themselves a link-local IPv4 address on an IPv6-only network, but Linux does not.
    """
    has_ipv4 = any(ip.version == 4 and not ip.is_link_local for ip in ips)
    return [ip for ip in ips if _can_be_dialed(ip.ip) and (ip.version == 4 or not has_ipv4)]


def _multicast_addresses(ips: list[IPInterface], *, is_dual_stack: bool) -> list[IPInterface]:
    """Return one of an interface's addresses for each IP version that its neighbors may be using."""
    first: dict[int, IPInterface] = {}
    usable = [ip for ip in ips if _can_be_dialed(ip.ip)] if is_dual_stack else _preferred(ips)
    for ip in usable or ips:
        first.setdefault(ip.version, ip)
    return list(first.values())


def _placeholders(interfaces: Iterable[Interface]) -> list[IPInterface]:
    """Return the placeholder of each interface that has no other IPv4 address."""
    each_ipv4 = ([ip for ip in interface.addresses if ip.version == 4] for interface in interfaces)
    return [ips[0] for ips in each_ipv4 if ips and all(ip.ip in PLACEHOLDERS for ip in ips)]


def _can_be_dialed(address: IPAddress) -> bool:
    """Exclude link-local IPv6, which needs a scope. Link-local IPv4 is allowed for networks without DHCP."""
    return not (address.is_unspecified or address.is_multicast or (address.version == 6 and address.is_link_local))


def record_flags(interfaces: Iterable[Interface], *, mains: bool | None) -> int:
    """Return the WIRED and MAINS flags for a node record. Each is set only if it is certain."""
    wired = any(interface.is_used and interface.kind is InterfaceKind.WIRED for interface in interfaces)
    return (WIRED if wired else 0) | (MAINS if mains else 0)
