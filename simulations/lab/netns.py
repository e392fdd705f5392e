"""The lab's network: a namespace for each machine, a router with a slow uplink, and one upstream behind it.

    upstream 192.31.196.9, 10.78.0.9 ── tbf ── router ── bridge 10.77.0.1 ── eth0 of each host, 10.77.0.11 …

Every namespace has a unique prefix and is removed when the block ends. Nothing else is touched.
"""

from __future__ import annotations

import ctypes
import math
import os
import signal
import subprocess
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.internal_errors import fail_on_internal_errors

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

# Reserved (RFC 7535) but globally routable, because zips from an internal address are not streamed to peers.
UPSTREAM: Final = "192.31.196.9"
_ROUTER_OUTSIDE: Final = "192.31.196.10"
# The same upstream behind the same uplink, as a corporate proxy on an internal address.
INTERNAL_UPSTREAM: Final = "10.78.0.9"
_ROUTER_TO_INSIDE: Final = "10.78.0.10"
_ROUTER_INSIDE: Final = "10.77.0.1"
GATEWAY_MAC: Final = "02:00:00:00:00:01"
_CLONE_NEWNET: Final = 0x40000000
COMMAND_TIMEOUT: Final = 20.0  # Seconds for one `ip` or `tc` command.


@dataclass(frozen=True, slots=True)
class Host:
    """A namespace with one interface, `eth0`, that has this address.

    Its commands see `hostname` as the name of the machine, or the real name if it is empty.
    """

    namespace: str
    address: str
    hostname: str = ""

    def command(self, *arguments: str) -> list[str]:
        """Return the command line that runs `arguments` in this namespace."""
        named = ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', self.hostname] if self.hostname else []
        return ["ip", "netns", "exec", self.namespace, *named, *arguments]

    def kill_processes(self) -> None:
        """Send SIGKILL to every process in this namespace, including those that detached from their parent."""
        self._signal_processes(signal.SIGKILL)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Suspend the processes that are in this namespace for the duration of the block."""
        self._signal_processes(signal.SIGSTOP)
        try:
            yield
        finally:
            self._signal_processes(signal.SIGCONT)

    def _signal_processes(self, number: int) -> None:
        for pid in _run("ip", "netns", "pids", self.namespace).split():
            with suppress(ProcessLookupError):
                os.kill(int(pid), number)

    def plug_in(self) -> None:
        """Bring the interface up again and restore the default route, which was lost when it went down."""
        self.run("ip", "link", "set", "eth0", "up")
        self.run("ip", "route", "replace", "default", "via", _ROUTER_INSIDE)

    def run(self, *arguments: str) -> None:
        """Run a command in this namespace. Raises BenchFailed if it fails."""
        self.output(*arguments)

    def output(self, *arguments: str) -> str:
        """Like `run`, but return the command's output."""
        return _run(*self.command(*arguments))


@dataclass(frozen=True, slots=True)
class Lab:
    """A LAN of `hosts` that reach `upstream` through the router's uplink.

    Rates are in Mbit/s and apply in both directions. `lan_mbit` is the rate of each host's own port, which is
    infinite if it is not limited.
    """

    prefix: str
    uplink_mbit: float
    lan_mbit: float
    upstream: Host
    router: Host
    hosts: tuple[Host, ...]

    def min_download_time(self, size: int, machines: int) -> float:
        """Return the minimum time, in seconds, for `machines` machines to get `size` bytes each: the fluid bound."""
        uplink, lan = self.uplink_mbit * 1e6 / 8, self.lan_mbit * 1e6 / 8
        together = machines * size / (uplink + machines * lan) if machines > 1 else 0.0
        return max(size / uplink, size / lan, together)

    def cut_uplink(self) -> None:
        """Take the uplink down."""
        _run(*self.router.command("ip", "link", "set", "outside", "down"))

    def restore_uplink(self) -> None:
        _run(*self.router.command("ip", "link", "set", "outside", "up"))

    def admit_replies_only(self, host: Host) -> None:
        """Put a firewall in front of `host` that blocks incoming connections and all datagrams except mDNS.

        Matching packets are redirected to a bridge without ports, because not every kernel has a filter action that
        drops them.
        """
        port = f"port{self.hosts.index(host) + 1}"
        tc = ("tc", "-n", self.router.namespace)
        _run("ip", "-n", self.router.namespace, "link", "add", "nowhere", "type", "bridge")
        _run("ip", "-n", self.router.namespace, "link", "set", "nowhere", "up")
        _run(*tc, "qdisc", "add", "dev", port, "clsact")
        drop = "action mirred egress redirect dev nowhere"
        rules = (
            f"ip prio 1 u32 match ip protocol 6 0xff match u8 0x02 0x12 at 33 {drop}",  # SYN without ACK
            "ip prio 2 u32 match ip protocol 17 0xff match ip dport 5353 0xffff flowid 1:1",
            f"ip prio 3 u32 match ip protocol 17 0xff {drop}",
            f"ipv6 prio 4 u32 match u32 0 0 {drop}",
        )
        for rule in rules:
            _run(*tc, "filter", "add", "dev", port, "egress", "protocol", *rule.split())

    def separate(self, some: Sequence[Host], others: Sequence[Host]) -> None:
        """Block all traffic except multicast between `some` and `others`."""
        self._between(some, others, "add")

    def rejoin(self, some: Sequence[Host], others: Sequence[Host]) -> None:
        """Undo `separate`."""
        self._between(some, others, "del")

    def _between(self, some: Sequence[Host], others: Sequence[Host], verb: str) -> None:
        for host, other in [(a, b) for a in some for b in others] + [(b, a) for a in some for b in others]:
            _run("ip", "-n", host.namespace, "route", verb, "blackhole", other.address)

    def route_through(self, ends: Sequence[str]) -> None:
        """Route the traffic between the first two hosts over a link whose two `ends` are interfaces of the router."""
        for host, other, end, table in zip(self.hosts, self.hosts[1::-1], ends, ("101", "102"), strict=False):
            self.router.run("ip", "link", "set", end, "up")
            self.router.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=0", f"net.ipv4.conf.{end}.rp_filter=0")
            self.router.run("ip", "route", "add", other.address, "dev", end, "table", table)
            self.router.run("ip", "rule", "add", "from", host.address, "iif", "room", "table", table)
            host.run("sysctl", "-qw", "net.ipv4.conf.all.accept_redirects=0", "net.ipv4.conf.eth0.accept_redirects=0")
            host.run("ip", "route", "add", other.address, "via", _ROUTER_INSIDE)

    def set_client_isolation(self, *, is_enabled: bool, wired: Host | None = None) -> None:
        """Set whether the bridge blocks all traffic between hosts, like an access point with client isolation.

        Every host can still reach `wired`.
        """
        for number, host in enumerate(self.hosts, start=1):
            state = "on" if is_enabled and host != wired else "off"
            self.router.run("bridge", "link", "set", "dev", f"port{number}", "isolated", state)

    def set_gateway_mac(self, address: str) -> None:
        """Make the LAN look like another network that has the same subnet and gateway address."""
        self.router.run("ip", "link", "set", "room", "address", address)

    def isolate(self, host: Host) -> None:
        """Unplug one machine."""
        _run(*host.command("ip", "link", "set", "eth0", "down"))


def _limit_rate(namespace: str, device: str, mbit: float) -> None:
    """Limit the outgoing rate of a device."""
    if mbit != math.inf:
        rate = ["rate", f"{mbit}mbit", "burst", "32kb", "latency", "100ms"]
        _run("tc", "-n", namespace, "qdisc", "replace", "dev", device, "root", "tbf", *rate)


def unavailable_reason() -> str | None:
    """Return the reason why no lab can run on this machine, or None if one can."""
    if os.name != "posix" or not hasattr(os, "geteuid") or os.geteuid() != 0:
        return "network namespaces need root"
    try:
        probe = f"p2plab-{os.getpid()}-probe"
        _run("ip", "netns", "add", probe)
        _run("ip", "netns", "del", probe)
    except BenchFailed as error:
        return str(error)
    return None


@contextmanager
def open_lab(machines: int, *, uplink_mbit: float, lan_mbit: float = math.inf) -> Iterator[Lab]:
    """Create a lab with `machines` hosts. Raises BenchFailed if the system lacks something."""
    prefix = f"p2plab-{os.getpid()}-"
    names = [f"{prefix}{name}" for name in ("upstream", "router", *(f"h{i}" for i in range(1, machines + 1)))]
    with fail_on_internal_errors(), network_namespaces(names):
        upstream, router, *hosts = names
        _connect_upstream(upstream, router)
        lan_hosts = [_host(router, name, i) for i, name in enumerate(hosts, start=1)]
        cables = [(upstream, "eth0", uplink_mbit), (router, "outside", uplink_mbit)]
        for i, name in enumerate(hosts, start=1):
            cables += [(name, "eth0", lan_mbit), (router, f"port{i}", lan_mbit)]
        for name, device, mbit in cables:
            _limit_rate(name, device, mbit)
        yield Lab(
            prefix, uplink_mbit, lan_mbit, Host(upstream, UPSTREAM), Host(router, _ROUTER_INSIDE), tuple(lan_hosts)
        )


@contextmanager
def network_namespaces(names: Sequence[str]) -> Iterator[None]:
    """Create namespaces that have only a loopback interface, for the duration of the block."""
    try:
        for name in names:
            _run("ip", "netns", "add", name)
            _run("ip", "netns", "exec", name, "ip", "link", "set", "lo", "up")
        yield
    finally:
        for name in names:
            subprocess.run(["ip", "netns", "del", name], check=False, capture_output=True, timeout=COMMAND_TIMEOUT)


@contextmanager
def in_namespace(namespace: str) -> Iterator[None]:
    """Move this thread, and whatever it starts, into a network namespace for the duration of the block."""
    with Path("/proc/thread-self/ns/net").open() as original, Path("/run/netns", namespace).open() as target:
        _enter(target.fileno())
        try:
            yield
        finally:
            _enter(original.fileno())


def _enter(namespace: int) -> None:
    """Call setns(2). Python has `os.setns` only since 3.12."""
    if ctypes.CDLL(None, use_errno=True).setns(namespace, _CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "setns")


def _connect_upstream(upstream: str, router: str) -> None:
    _run("ip", "link", "add", "eth0", "netns", upstream, "type", "veth", "peer", "outside", "netns", router)
    for upstream_address, router_address in ((UPSTREAM, _ROUTER_OUTSIDE), (INTERNAL_UPSTREAM, _ROUTER_TO_INSIDE)):
        _configure(upstream, "eth0", f"{upstream_address}/24")
        _configure(router, "outside", f"{router_address}/24")
    _run("ip", "-n", upstream, "route", "add", "default", "via", _ROUTER_OUTSIDE)
    _run("ip", "-n", router, "link", "add", "room", "type", "bridge", "mcast_snooping", "0")
    # A bridge otherwise takes the address of one of its ports. When that host leaves, the others lose their gateway.
    _run("ip", "-n", router, "link", "set", "room", "address", GATEWAY_MAC)
    _configure(router, "room", f"{_ROUTER_INSIDE}/24")
    _run("ip", "netns", "exec", router, "sysctl", "-qw", "net.ipv4.ip_forward=1")


def _host(router: str, name: str, number: int) -> Host:
    port, address = f"port{number}", f"10.77.0.{10 + number}"
    _run("ip", "link", "add", "eth0", "netns", name, "type", "veth", "peer", port, "netns", router)
    _run("ip", "-n", router, "link", "set", port, "master", "room", "up")
    _configure(name, "eth0", f"{address}/24")
    _run("ip", "-n", name, "route", "add", "default", "via", _ROUTER_INSIDE)
    return Host(name, address)


def _configure(namespace: str, device: str, address: str) -> None:
    _run("ip", "-n", namespace, "addr", "add", address, "dev", device)
    _run("ip", "-n", namespace, "link", "set", device, "up")


def _run(*arguments: str) -> str:
    try:
        done = subprocess.run(arguments, check=False, capture_output=True, text=True, timeout=COMMAND_TIMEOUT)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise BenchFailed(f"{arguments[0]}: {error}") from error
    if done.returncode:
        raise BenchFailed(f"{_shown(arguments)}: {done.stderr.strip() or done.returncode}")
    return done.stdout


def _shown(arguments: Sequence[str]) -> str:
    return " ".join(arguments)[:160]
