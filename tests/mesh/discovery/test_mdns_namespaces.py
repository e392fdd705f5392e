"""Tests for real multicast between machines, which are network namespaces connected to one bridge by veth pairs."""

from __future__ import annotations

import secrets
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.mesh.samples import ANN, BOB, EVE
from tests.namespaces import ip, skip_reason

if TYPE_CHECKING:
    from collections.abc import Iterator

ROOT = Path(__file__).parents[3]


pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(skip_reason()), reason=skip_reason())]


@dataclass
class Lan:
    """A switch in its own namespace and the machines connected to it. None of this is visible to the host."""

    name: str
    nodes: list[subprocess.Popen[str]] = field(default_factory=list)
    namespaces: list[str] = field(default_factory=list)

    def namespace(self, name: str) -> str:
        full = f"{self.name}-{name}"
        ip("netns", "add", full)
        self.namespaces.append(full)
        self.run(name, "ip", "link", "set", "lo", "up")
        return full

    def run(self, machine: str, *command: str) -> None:
        subprocess.run(["ip", "netns", "exec", f"{self.name}-{machine}", *command], check=True, capture_output=True)

    def plug_in(self, machine: str, address: str, *, cable: str = "eth0") -> None:
        """Connect `machine` to the switch with another veth pair."""
        end = f"{machine}-{cable}"[:15]
        self.run("switch", "ip", "link", "add", end, "type", "veth", "peer", cable, "netns", f"{self.name}-{machine}")
        self.run("switch", "ip", "link", "set", end, "master", "bridge", "up")
        self.run(machine, "ip", "address", "add", address, "dev", cable, *(["nodad"] if ":" in address else []))
        self.run(machine, "ip", "link", "set", cable, "up")

    def start(self, machine: str, node_id: str, *options: str) -> subprocess.Popen[str]:
        command = [sys.executable, "-m", "tests.mesh.discovery.mdns_process", node_id, self.name, "4000", *options]
        node = subprocess.Popen(
            ["ip", "netns", "exec", f"{self.name}-{machine}", *command], stdout=subprocess.PIPE, text=True, cwd=ROOT
        )
        self.nodes.append(node)
        return node

    def start_node(self, machine: str, directory: Path, listen: str, *peers: str) -> subprocess.Popen[str]:
        """Start a real node that reads commands from its standard input."""
        command = [sys.executable, "-m", "tests.mesh.node_process", str(directory / machine), listen, *peers]
        (directory / machine).mkdir()
        node = subprocess.Popen(
            ["ip", "netns", "exec", f"{self.name}-{machine}", *command],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=ROOT,
        )
        self.nodes.append(node)
        return node

    def close(self) -> None:
        for node in self.nodes:
            node.kill()
            node.wait()
            assert node.stdout is not None
            node.stdout.close()
            if node.stdin is not None:
                node.stdin.close()
        for name in self.namespaces:
            ip("netns", "delete", name)


@pytest.fixture
def lan() -> Iterator[Lan]:
    lan = Lan(f"p2p{secrets.token_hex(4)}")
    try:
        lan.namespace("switch")
        lan.run("switch", "ip", "link", "add", "bridge", "type", "bridge")
        lan.run("switch", "ip", "link", "set", "bridge", "up")
        for machine, address in (("ann", "10.77.0.1/24"), ("bob", "10.77.0.2/24")):
            lan.namespace(machine)
            lan.plug_in(machine, address)
        yield lan
    finally:
        lan.close()


def send_command(node: subprocess.Popen[str], command: str) -> None:
    assert node.stdin is not None
    node.stdin.write(f"{command}\n")
    node.stdin.flush()


def read_until(node: subprocess.Popen[str], *words: str) -> str:
    """Read the process's output until a line starts with these words, and return that line."""
    assert node.stdout is not None
    for line in node.stdout:
        sys.stdout.write(line)
        if line.split()[: len(words)] == list(words):
            return line
    pytest.fail(f"the process exited without printing {words}")


def test_two_machines_find_each_other(lan: Lan) -> None:
    ann, bob = lan.start("ann", ANN), lan.start("bob", BOB)
    read_until(ann, "at", "10.77.0.1")
    read_until(ann, "heard", BOB, "10.77.0.2")
    read_until(bob, "heard", ANN, "10.77.0.1")


def test_machine_with_a_new_address_is_found(lan: Lan) -> None:
    ann, bob = lan.start("ann", ANN), lan.start("bob", BOB)
    read_until(ann, "heard", BOB, "10.77.0.2")
    lan.run("bob", "ip", "address", "del", "10.77.0.2/24", "dev", "eth0")
    lan.run("bob", "ip", "address", "add", "10.77.0.22/24", "dev", "eth0")
    read_until(bob, "at", "10.77.0.22")
    read_until(ann, "heard", BOB, "10.77.0.22")


@pytest.mark.parametrize("leftover", ["192.0.0.2/32", "169.254.7.7/16"])
def test_machine_that_moves_to_an_ipv6_only_network_is_found(lan: Lan, leftover: str) -> None:
    bob = lan.start("bob", BOB)
    read_until(lan.start("ann", ANN), "heard", BOB, "10.77.0.2")
    lan.run("bob", "ip", "address", "add", "2001:db8::2/64", "dev", "eth0", "nodad")
    lan.run("bob", "ip", "address", "add", leftover, "dev", "eth0")
    lan.run("bob", "ip", "address", "del", "10.77.0.2/24", "dev", "eth0")
    read_until(bob, "at", "2001:db8::2")
    lan.namespace("eve")
    lan.plug_in("eve", "2001:db8::3/64")
    lan.run("eve", "ip", "address", "add", "192.0.0.2/32", "dev", "eth0")
    assert "192.0.0.2" not in read_until(lan.start("eve", EVE), "heard", BOB)
    assert "192.0.0.2" not in read_until(bob, "heard", EVE, "2001:db8::3")


def test_machine_with_a_placeholder_and_one_with_both_families_find_each_other(lan: Lan) -> None:
    lan.run("ann", "ip", "address", "add", "2001:db8::1/64", "dev", "eth0", "nodad")
    lan.run("ann", "ip", "route", "add", "default", "via", "10.77.0.254")  # for the reverse path filter
    lan.run("bob", "ip", "address", "add", "2001:db8::2/64", "dev", "eth0", "nodad")
    lan.run("bob", "ip", "address", "add", "192.0.0.2/32", "dev", "eth0")
    lan.run("bob", "ip", "address", "del", "10.77.0.2/24", "dev", "eth0")
    ann, bob = lan.start("ann", ANN), lan.start("bob", BOB)
    assert "192.0.0.2" not in read_until(ann, "heard", BOB, "2001:db8::2")
    assert "2001:db8::1" in read_until(bob, "heard", ANN)


def test_machine_connected_later_is_found(lan: Lan) -> None:
    lan.run("bob", "ip", "link", "delete", "eth0")
    ann, bob = lan.start("ann", ANN), lan.start("bob", BOB)
    read_until(bob, "at", "127.0.0.1")
    lan.plug_in("bob", "10.77.0.2/24")
    read_until(bob, "at", "10.77.0.2")
    read_until(ann, "heard", BOB, "10.77.0.2")


@pytest.mark.parametrize("is_plugged_in_later", [False, True])
@pytest.mark.long
def test_mac_with_an_ipv6_only_adapter_finds_peers_on_both_networks(lan: Lan, is_plugged_in_later: bool) -> None:
    if not is_plugged_in_later:
        lan.plug_in("bob", "fd77::2/64", cable="eth1")
    bob = lan.start("bob", BOB, "mac")
    read_until(bob, "at", "10.77.0.2")
    if is_plugged_in_later:
        lan.plug_in("bob", "fd77::2/64", cable="eth1")
        read_until(bob, "at", "10.77.0.2", "fd77::2")
    lan.namespace("eve")
    lan.plug_in("eve", "fd77::3/64")
    for machine, node_id in (("ann", ANN), ("eve", EVE)):
        read_until(lan.start(machine, node_id), "heard", BOB)
        read_until(bob, "heard", node_id)


def test_container_bridge_is_not_published(lan: Lan) -> None:
    lan.run("ann", "ip", "link", "add", "docker0", "type", "bridge")
    lan.run("ann", "ip", "address", "add", "172.17.0.1/16", "dev", "docker0")
    lan.run("ann", "ip", "link", "set", "docker0", "up")
    read_until(lan.start("ann", ANN), "at", "10.77.0.1")


def test_mdns_port_in_use_is_reported(lan: Lan) -> None:
    hold = "import socket; s = socket.socket(type=2); s.bind(('', 5353)); print('held', flush=True); input()"
    holder = subprocess.Popen(
        ["ip", "netns", "exec", f"{lan.name}-ann", sys.executable, "-c", hold],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    lan.nodes.append(holder)
    read_until(holder, "held")
    ann = lan.start("ann", ANN)
    assert "in use" in read_until(ann, "problem")
    assert ann.poll() is None


def test_unreachable_machines_share_through_a_director(lan: Lan, tmp_path: Path) -> None:
    """There is no route between Ann and Bob, and each would reach itself at the other's address."""
    lan.namespace("dan")
    for machine, address in (("ann", "10.78.1.2/24"), ("bob", "10.78.2.2/24")):
        lan.run(machine, "ip", "address", "flush", "dev", "eth0")
        lan.run(machine, "ip", "address", "add", address, "dev", "eth0")
    lan.plug_in("dan", "10.78.1.1/24")
    lan.plug_in("dan", "10.78.2.1/24", cable="eth1")
    dan = lan.start_node("dan", tmp_path, ":4000")
    director = read_until(dan, "ready").split()[1]
    ann, bob = (
        lan.start_node(machine, tmp_path, "127.0.0.1:4000", f"{at}:4000")
        for machine, at in (("ann", "10.78.1.1"), ("bob", "10.78.2.1"))
    )
    for node in (ann, bob):
        read_until(node, "ready")
        read_until(node, "knows", director)
    send_command(ann, "get")
    read_until(ann, "got", "upstream")
    read_until(ann, "proven")
    for node in (ann, bob, dan):
        send_command(node, "offline")
    send_command(bob, "get")
    read_until(bob, "got", "peer", director)
