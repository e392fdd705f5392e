"""The machines of the `day` scenario, the places where they can be, and their servers."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.system.programs import look_path
from p2pmods.go.gomod.gosumdb import PUBLIC_KEY, PUBLIC_NAME
from p2pmods.version import STAMP_FILE, find_version
from simulations.bench.children import BenchFailed
from simulations.bench.process_usage import read_usage
from simulations.lab.day.company import OTHER_PROXY, Via
from simulations.lab.day.laptop import StockLaptop
from simulations.lab.day.login_use import Gate, LoginUse
from simulations.lab.day.logins import Logins
from simulations.lab.day.toolchain import PROXY_NAME, STOCK_GO_ENV
from simulations.lab.day.trouble import Servers
from simulations.lab.external_services import CERTIFICATE_FILE, MODULE_PROXY_HOST, code_host_names, running_code_host
from simulations.lab.github import GITHUB
from simulations.lab.machines import base_environ, running_upstream
from simulations.lab.name_server import running_name_server
from simulations.lab.netns import open_lab
from simulations.lab.password_proxies import running_module_proxy, running_web_proxy
from simulations.lab.second_key import add_second_key, go_needs_second_key, with_keys
from simulations.lab.ssh_host import running_ssh_host
from simulations.lab.tunnel import tunnel

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

    from simulations.lab.day.company import Conventions
    from simulations.lab.machines import RunningUpstream
    from simulations.lab.netns import Host, Lab
    from simulations.lab.password_proxies import PasswordProxy
    from simulations.lab.workstation import Workstation

MEMBERS: Final = ("ada", "bob", "cy", "dan")
DESKTOP: Final = "bob"  # The member that never leaves the office. CI jobs connect to it.
TWINNED: Final = "ada"  # The member whose commands the twin runs too.
_LAPTOP_CORES: Final = {"GOMAXPROCS": "8"}  # This also sets how many requests `go` makes at a time.
_UPLINK_MBIT: Final = 200.0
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
    """The `go` command, and the checkout of p2pmods for each member."""

    go: Path
    checkouts: Mapping[str, Path]


def copy_go(go: Path, directory: Path, sumdb_key: str) -> Path:
    """Return a copy of the `go` command whose built-in key of sum.golang.org is `sumdb_key`, with a stock go.env.

    With this and `copy_checkout`, generated modules can be verified although GOSUMDB has its default value. Any other
    value would change the behavior of the nodes.
    """
    root = Path(subprocess.run([go, "env", "GOROOT"], capture_output=True, text=True, check=True).stdout.strip())
    (directory / "bin").mkdir(parents=True)
    for entry in root.iterdir():
        if entry.name not in ("bin", "go.env"):
            (directory / entry.name).symlink_to(entry)
    (directory / "go.env").write_text(STOCK_GO_ENV)
    copy = Path(shutil.copy(root / "bin/go", directory / "bin"))
    _replace_key(copy, sumdb_key)
    return copy


def copy_checkout(checkout: Path, directory: Path, sumdb_key: str) -> Path:
    """Return a copy of the p2pmods in `checkout` whose built-in key of sum.golang.org is `sumdb_key`."""
    package = shutil.copytree(checkout / "p2pmods", directory / "p2pmods")
    (package / STAMP_FILE).write_text(find_version(checkout / "p2pmods"))
    _replace_key(next(package.glob("**/gomod/gosumdb.py")), sumdb_key)  # Older checkouts have another layout.
    if go_needs_second_key():
        add_second_key(directory, sumdb_key)
    return directory


def _replace_key(file: Path, key: str) -> None:
    data = file.read_bytes()
    if PUBLIC_KEY.encode() not in data or len(key) != len(PUBLIC_KEY):
        raise BenchFailed(f"cannot replace the key of {PUBLIC_NAME} in {file}")
    file.write_bytes(with_keys(data, key))


class Site:
    """The team's members, a CI runner, and a contributor and a twin who do not use p2pmods.

    `repositories` is the Git host's directory, and `modules` the proxy's. `places` says where each member is,
    and `via` which route it takes to private modules. `proxies` need a password, and no laptop uses them at first.
    """

    def __init__(
        self,
        lab: Lab,
        base: Path,
        go: Path,
        machines: Mapping[str, Workstation],
        upstream: RunningUpstream,
        servers: Servers,
        logins: Logins,
        proxies: Mapping[Gate, PasswordProxy],
        conventions: Conventions,
        on_git_route: Collection[str],
    ) -> None:
        self.base = base
        self.go = go
        self.repositories = base / "repositories"
        self.modules = base / "modules"
        self.machines = machines
        self.members = [machines[name] for name in MEMBERS if name in machines]
        self.twinned = machines[TWINNED]
        self.twin = machines["twin"]
        self.desktop = machines[DESKTOP]
        self.runner = machines["ci"]
        self.contributor = machines["contributor"]
        self.upstream = upstream
        self.servers = servers
        self.logins = logins
        self.proxies = proxies
        self.conventions = conventions
        self.places = dict.fromkeys(self.members, Place.OFFICE)
        self.via = {member: Via.GIT if member.name in on_git_route else Via.NODE for member in self.members}
        self.lab = lab
        self._tunnels = {member: ExitStack() for member in self.members}
        self._metered = {
            self.twinned.name: [self.twinned.host.address, self._home_address(self.twinned)],
            self.twin.name: [self.twin.host.address],
        }
        for name, addresses in self._metered.items():
            servers.meter(name, addresses)

    def online(self) -> list[Workstation]:
        return [member for member in self.members if self.places[member] is not Place.OFFLINE]

    def move(self, member: Workstation, place: Place) -> None:
        """Disconnect a member without warning, and connect it at `place`."""
        host, router = member.host, self.lab.router
        number = self.members.index(member) + 1
        self._tunnels[member].close()
        _shell(host, "ip link set eth0 down && ip -4 addr flush eth0")
        _shell(router, f"ip link set port{number} nomaster && ip -4 addr flush port{number}")
        if place is Place.OFFICE:
            _shell(router, f"ip link set port{number} master room")
            _shell(host, f"ip addr add {host.address}/24 dev eth0")
            host.plug_in()
        elif place is Place.HOME:
            home, vpn = self._home_network(member), f"10.8.{number}"
            _shell(router, f"ip addr add {home}.1/24 dev port{number}")
            _shell(host, f"ip addr add {self._home_address(member)}/24 dev eth0 && ip link set eth0 up")
            _shell(host, f"ip route add default via {home}.1")
            self._tunnels[member].enter_context(tunnel(host, router, f"gate{number}"))
            _shell(router, f"ip addr add {vpn}.1/24 dev gate{number} && ip link set gate{number} up")
            _shell(host, f"ip addr add {vpn}.2/24 dev tun0 && ip link set tun0 up")
            _shell(host, "ip route add 10.0.0.0/8 dev tun0")
        self.places[member] = place

    def _home_network(self, member: Workstation) -> str:
        return f"192.168.{self.members.index(member) + 1}"

    def _home_address(self, member: Workstation) -> str:
        return f"{self._home_network(member)}.23"

    def twinned_addresses(self) -> list[str]:
        """Return every address that the twin or its member can have."""
        return [address for addresses in self._metered.values() for address in addresses]

    def login_use(self, machine: Workstation) -> LoginUse:
        """Return what the twin or its member has done with its logins so far."""
        rejected = self.logins.rejected_addresses() | {gate: proxy.rejected for gate, proxy in self.proxies.items()}
        addresses = self._metered[machine.name]
        counts = Counter({gate: sum(map(clients.count, addresses)) for gate, clients in rejected.items()})
        return LoginUse(self.logins.helper_calls(machine), counts)

    def leaks(self) -> Counter[str]:
        """Count the requests for private paths that the proxy and its checksum database have received."""
        tallies = self.upstream.tally()
        return Counter({path: tally["requests"] for path, tally in tallies.items() if self.conventions.is_leak(path)})

    def node_cpu(self) -> float:
        """Return the CPU seconds that the members' nodes have used."""
        usages = [read_usage(json.loads((it.data / "node.json").read_text())["pid"]) for it in self.members]
        return sum(usage.cpu for usage in usages if usage is not None)

    def close(self) -> None:
        for host in (*self.lab.hosts, self.lab.upstream):
            host.kill_processes()
        for stack in self._tunnels.values():
            stack.close()


@contextmanager
def open_site(
    base: Path, modules: Path, programs: Programs, conventions: Conventions, on_git_route: Collection[str]
) -> Iterator[Site]:
    """Start the servers, with a copy of `modules`, and create the machines. Their processes are killed afterward."""
    if look_path("nft", os.environ) is None:
        raise BenchFailed("cannot find the `nft` command")
    environ = base_environ(programs.go)
    # Loading the system's root certificates would be most of the CPU time of each Git command.
    inherited = {"PATH": environ["PATH"], "GIT_SSL_CAPATH": str(base / "no-roots")}
    if sys.dont_write_bytecode:  # The laptops need bytecode to start quickly, but it can be elsewhere.
        inherited["PYTHONPYCACHEPREFIX"] = str(base.with_name("bytecode"))
    repositories = base / "repositories"
    names = list(dict.fromkeys([*programs.checkouts, "ci", "contributor", "twin"]))
    with (
        open_lab(len(names), uplink_mbit=_UPLINK_MBIT) as lab,
        code_host_names(lab, PUBLIC_NAME, PROXY_NAME, GITHUB, MODULE_PROXY_HOST),
        running_code_host(lab, base, environ) as (_, tls_environ),
        running_ssh_host(lab.upstream, base / "ssh", repositories, environ) as ssh,
        running_upstream(lab, base / "modules", environ) as upstream,
        running_module_proxy(lab.upstream, base / CERTIFICATE_FILE) as module_proxy,
        running_web_proxy(lab.upstream) as web_proxy,
        ExitStack() as stack,
    ):
        shutil.copytree(modules.resolve(), base / "modules", copy_function=os.symlink)
        (base / "modules" / OTHER_PROXY).symlink_to(".")
        lab.router.run("nft", _HOME_FIREWALL)
        repositories.mkdir()
        Path(inherited["GIT_SSL_CAPATH"]).mkdir()
        logins = Logins(repositories, ssh)
        machines = {}
        name_servers = []
        for name, host in zip(names, lab.hosts, strict=True):
            checkout = programs.checkouts.get(name, programs.checkouts[MEMBERS[0]])
            settings = inherited | tls_environ
            if name in (TWINNED, "twin"):
                settings |= _LAPTOP_CORES
                name_servers.append(stack.enter_context(running_name_server(host)))
            machine = StockLaptop(replace(host, hostname=name), base / name, programs.go, settings, checkout)
            stack.enter_context(closing(machine))
            logins.add(machine, has_netrc=conventions.has_netrc)
            machine.shell(f"go telemetry off && go env -w 'GOPRIVATE={conventions.patterns}'", machine.directory)
            machines[name] = machine
        servers = Servers(lab.upstream, repositories, name_servers)
        proxies = {Gate.MODULE_PROXY: module_proxy, Gate.WEB_PROXY: web_proxy}
        site = Site(lab, base, programs.go, machines, upstream, servers, logins, proxies, conventions, on_git_route)
        try:
            yield site
        finally:
            site.close()


def _shell(host: Host, line: str) -> None:
    host.run("sh", "-c", line)
