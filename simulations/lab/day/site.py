"""The machines of the `day` scenario, the places where they can be, and the servers that fail."""

from __future__ import annotations

import fcntl
import json
import os
import select
import shutil
import struct
import subprocess
import sys
import threading
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.system.programs import look_path
from p2pmods.go.gomod.gosumdb import PUBLIC_KEY, PUBLIC_NAME
from p2pmods.version import STAMP_FILE, find_version
from simulations.bench.children import BenchFailed
from simulations.bench.process_usage import read_usage
from simulations.lab import code_host
from simulations.lab.external_services import CODE_HOST, code_host_names, running_code_host
from simulations.lab.machines import PORT, base_environ, running_upstream
from simulations.lab.netns import in_namespace, open_lab
from simulations.lab.workstation import Workstation

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from simulations.lab.day.catalog import Catalog
    from simulations.lab.machines import RunningUpstream
    from simulations.lab.netns import Host, Lab

MEMBERS: Final = ("ada", "bob", "cy", "dan")
DESKTOP: Final = "bob"  # The member that never leaves the office. CI jobs connect to it.
PRIVATE_PATTERN: Final = f"{CODE_HOST}/acme"
FAILURES: Final = {"refuses": "reject with tcp reset", "drops packets": "drop"}  # With their nftables verdicts.
_UPLINK_MBIT: Final = 200.0
_TUNSETIFF: Final = 0x400454CA
_TUN_FLAGS: Final = 0x1001  # IFF_TUN | IFF_NO_PI
_MAX_PACKET: Final = 1 << 16
# A home network reaches the internet, but neither the office nor another home.
_HOME_FIREWALL: Final = (
    "add table ip homes; add chain ip homes forward { type filter hook forward priority 0; };"
    " add rule ip homes forward ip saddr 192.168.0.0/16 ip daddr { 10.0.0.0/8, 192.168.0.0/16 } drop;"
    " add rule ip homes forward ip saddr 10.0.0.0/8 ip daddr 192.168.0.0/16 drop"
)


class Place(StrEnum):
    OFFICE = "in the office"
    HOME = "at home on the VPN"
    OFFLINE = "offline"


@dataclass(frozen=True, slots=True)
class Programs:
    """The `go` command, and the checkout of p2pmods for each machine."""

    go: Path
    checkouts: Mapping[str, Path]


def copy_go(go: Path, directory: Path, sumdb_key: str) -> Path:
    """Return a copy of the `go` command whose built-in key of sum.golang.org is `sumdb_key`.

    With this and `copy_checkout`, generated modules can be verified although GOSUMDB has its default value. Any other
    value would change the behavior of the nodes.
    """
    root = Path(subprocess.run([go, "env", "GOROOT"], capture_output=True, text=True, check=True).stdout.strip())
    (directory / "bin").mkdir(parents=True)
    for entry in root.iterdir():
        if entry.name != "bin":
            (directory / entry.name).symlink_to(entry)
    copy = Path(shutil.copy(root / "bin/go", directory / "bin"))
    _replace_key(copy, sumdb_key)
    return copy


def copy_checkout(checkout: Path, directory: Path, sumdb_key: str) -> Path:
    """Return a copy of the p2pmods in `checkout` whose built-in key of sum.golang.org is `sumdb_key`."""
    package = shutil.copytree(checkout / "p2pmods", directory / "p2pmods")
    (package / STAMP_FILE).write_text(find_version(checkout / "p2pmods"))
    _replace_key(next(package.glob("**/gomod/gosumdb.py")), sumdb_key)  # Older checkouts have another layout.
    return directory


def _replace_key(file: Path, key: str) -> None:
    data = file.read_bytes()
    if PUBLIC_KEY.encode() not in data or len(key) != len(PUBLIC_KEY):
        raise BenchFailed(f"cannot replace the key of {PUBLIC_NAME} in {file}")
    file.write_bytes(data.replace(PUBLIC_KEY.encode(), key.encode()))


class Site:
    """The team's members, a CI runner, and a contributor who does not use p2pmods.

    `repositories` is the Git host's directory, and `places` says where each member is.
    """

    def __init__(self, lab: Lab, base: Path, machines: Mapping[str, Workstation], upstream: RunningUpstream) -> None:
        self.base = base
        self.repositories = base / "repositories"
        self.members = [machines[name] for name in MEMBERS]
        self.desktop = machines[DESKTOP]
        self.runner = machines["ci"]
        self.contributor = machines["contributor"]
        self.upstream = upstream
        self.places = dict.fromkeys(self.members, Place.OFFICE)
        self._lab = lab
        self._tunnels = {member: ExitStack() for member in self.members}

    def online(self) -> list[Workstation]:
        return [member for member in self.members if self.places[member] is not Place.OFFLINE]

    def move(self, member: Workstation, place: Place) -> None:
        """Disconnect a member without warning, and connect it at `place`."""
        host, router = member.host, self._lab.router
        number = self.members.index(member) + 1
        self._tunnels[member].close()
        _shell(host, "ip link set eth0 down && ip -4 addr flush eth0")
        _shell(router, f"ip link set port{number} nomaster && ip -4 addr flush port{number}")
        if place is Place.OFFICE:
            _shell(router, f"ip link set port{number} master room")
            _shell(host, f"ip addr add {host.address}/24 dev eth0")
            host.plug_in()
        elif place is Place.HOME:
            home, vpn = f"192.168.{number}", f"10.8.{number}"
            _shell(router, f"ip addr add {home}.1/24 dev port{number}")
            _shell(host, f"ip addr add {home}.23/24 dev eth0 && ip link set eth0 up")
            _shell(host, f"ip route add default via {home}.1")
            self._tunnels[member].enter_context(_tunnel(host, router, f"gate{number}"))
            _shell(router, f"ip addr add {vpn}.1/24 dev gate{number} && ip link set gate{number} up")
            _shell(host, f"ip addr add {vpn}.2/24 dev tun0 && ip link set tun0 up")
            _shell(host, "ip route add 10.0.0.0/8 dev tun0")
        self.places[member] = place

    def fail(self, proxy: str, git_host: str) -> None:
        """Make the module proxy and the Git host fail, each in one of the ways in FAILURES."""
        self._lab.upstream.run(
            "nft",
            "add table ip outage; add chain ip outage input { type filter hook input priority 0; };"
            f" add rule ip outage input tcp dport {PORT} {FAILURES[proxy]};"
            f" add rule ip outage input tcp dport {{ {code_host.PORT}, {code_host.INSECURE_PORT} }}"
            f" {FAILURES[git_host]}",
        )

    def node_cpu(self) -> float:
        """Return the CPU seconds that the members' nodes have used."""
        usages = [read_usage(json.loads((it.data / "node.json").read_text())["pid"]) for it in self.members]
        return sum(usage.cpu for usage in usages if usage is not None)

    def close(self) -> None:
        for host in self._lab.hosts:
            host.kill_processes()
        for tunnel in self._tunnels.values():
            tunnel.close()


@contextmanager
def open_site(base: Path, catalog: Catalog, programs: Programs) -> Iterator[Site]:
    """Start the servers and create the machines. Every process on the machines is killed afterward."""
    if look_path("nft", os.environ) is None:
        raise BenchFailed("cannot find the `nft` command")
    environ = base_environ(programs.go)
    if sys.dont_write_bytecode:  # Python would compile the copies of p2pmods at every start.
        environ |= {"PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": str(base.with_name("bytecode"))}
    names = (*MEMBERS, "ci", "contributor")
    with (
        open_lab(len(names), uplink_mbit=_UPLINK_MBIT) as lab,
        code_host_names(lab, PUBLIC_NAME),
        running_code_host(lab, base, environ) as (_, tls_environ),
        running_upstream(lab, catalog.modules, environ) as upstream,
    ):
        lab.router.run("nft", _HOME_FIREWALL)
        # A bridge otherwise takes the address of one of its ports, and changes it when that laptop leaves.
        lab.router.run("ip", "link", "set", "room", "address", "02:00:00:00:00:01")
        machines = {}
        for name, host in zip(names, lab.hosts, strict=True):
            checkout = programs.checkouts.get(name, programs.checkouts[MEMBERS[0]])
            machine = Workstation(
                replace(host, hostname=name), base / name, programs.go, environ | tls_environ, checkout
            )
            machine.shell(f"go telemetry off && go env -w GOPRIVATE={PRIVATE_PATTERN}", machine.directory)
            machines[name] = machine
        site = Site(lab, base, machines, upstream)
        try:
            yield site
        finally:
            site.close()


@contextmanager
def _tunnel(host: Host, gateway: Host, name: str) -> Iterator[None]:
    """Carry packets between a new interface `tun0` of `host` and a new interface `name` of `gateway`."""
    with ExitStack() as stack:
        ends = []
        for machine, interface in ((host, "tun0"), (gateway, name)):
            with in_namespace(machine.namespace):
                ends.append(os.open("/dev/net/tun", os.O_RDWR))
                stack.callback(os.close, ends[-1])
                fcntl.ioctl(ends[-1], _TUNSETIFF, struct.pack("16sH", interface.encode(), _TUN_FLAGS))
        closed = threading.Event()
        thread = threading.Thread(target=_forward, args=(*ends, closed), daemon=True)
        thread.start()
        stack.callback(thread.join)
        stack.callback(closed.set)
        yield


def _forward(first: int, second: int, closed: threading.Event) -> None:
    while not closed.is_set():
        for end in select.select([first, second], [], [], 0.2)[0]:
            with suppress(OSError):  # The other interface is down.
                os.write(second if end == first else first, os.read(end, _MAX_PACKET))


def _shell(host: Host, line: str) -> None:
    host.run("sh", "-c", line)
