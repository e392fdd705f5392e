"""Laptops that run `p2pmods nearby` find each other, and move between networks that have the same addresses."""

from __future__ import annotations

import json
import secrets
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.cli.sandbox import read_until
from tests.namespaces import ip, skip_reason
from tests.polling import wait_until_sync

REASON = skip_reason()
# Prints the destination port of each TCP or UDP packet that the machine sees.
CAPTURE = """
import socket
sock = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(3))
print("listening", flush=True)
while True:
    packet, (_, ether_type, *_) = sock.recvfrom(2048)
    protocol, header_size = {0x800: (packet[9], 20), 0x86DD: (packet[6], 40)}.get(ether_type, (0, 0))
    if protocol in (socket.IPPROTO_TCP, socket.IPPROTO_UDP):
        print(int.from_bytes(packet[header_size + 2 : header_size + 4]), flush=True)
"""
pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.skipif(bool(REASON), reason=REASON)]


class Lan:
    """Machines in network namespaces, which are plugged into the bridges of the one named `switch`."""

    def __init__(self):
        self.name = f"p2pmods-{secrets.token_hex(4)}"

    def ip(self, machine, *arguments):
        ip("-n", f"{self.name}-{machine}", *arguments)

    def plug_in(self, machine, bridge, address):
        self.ip("switch", "link", "add", machine, "type", "veth", "peer", "eth0", "netns", f"{self.name}-{machine}")
        self.ip("switch", "link", "set", machine, "master", bridge, "up")
        self.ip(machine, "address", "add", address, "dev", "eth0", *(["nodad"] if ":" in address else []))
        self.ip(machine, "link", "set", "eth0", "up")


def started(stack, command, **options):
    process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **options))
    stack.callback(process.kill)
    return process


class Laptop:
    """Runs p2pmods on a machine of the LAN, through the command `wrapper`."""

    def __init__(self, lan, machine, home, *wrapper):
        self._env = {"P2PMODS_DATA": str(home / "data"), "HOME": str(home), "P2PMODS_OFFLINE": "true"}
        inside = [shutil.which("ip"), "netns", "exec", f"{lan.name}-{machine}"]
        self._program = [*inside, *wrapper, sys.executable, "-m", "p2pmods"]

    def run(self, *arguments):
        command = [*self._program, *arguments]
        return subprocess.run(command, env=self._env, check=True, capture_output=True, text=True).stdout

    def start(self, stack):
        """Start a node that is in no swarm."""
        self.run("swarm", "leave", "public")
        node = started(stack, [*self._program, "up"], env=self._env)
        read_until(node, "ready ")
        return node

    def nearby(self):
        return json.loads(self.run("status", "--json"))["nearby"]


@pytest.fixture
def lan():
    lan = Lan()
    with ExitStack() as stack:
        for machine in ("switch", "venue", "airport", "laptop", "ann", "bob"):
            ip("netns", "add", f"{lan.name}-{machine}")
            stack.callback(ip, "netns", "delete", f"{lan.name}-{machine}")
            lan.ip(machine, "link", "set", "lo", "up")
        yield lan


@pytest.mark.parametrize(
    ("gateway", "own"), [("192.168.1.1/24", "192.168.1.7/24"), ("fd00:1::1/64", "fd00:1::7/64")], ids=["IPv4", "IPv6"]
)
def test_another_network_sees_nothing_and_coming_back_resumes(lan, tmp_path, gateway, own):
    for bridge in ("near", "far"):
        lan.ip("switch", "link", "add", "name", bridge, "up", "type", "bridge", "mcast_snooping", "0")
    lan.plug_in("airport", "far", gateway)
    lan.plug_in("venue", "near", gateway)
    lan.plug_in("laptop", "near", own)
    lan.ip("laptop", "route", "add", "default", "via", gateway.partition("/")[0])
    laptop = Laptop(lan, "laptop", tmp_path)

    def move(bridge):
        for change in (["down"], ["master", bridge], ["up"]):
            lan.ip("switch", "link", "set", "laptop", *change)

    with ExitStack() as stack:
        node = laptop.start(stack)
        lines = laptop.run("nearby", gateway.partition("/")[0], "--for", "90m").splitlines()
        assert lines[0] == "Anyone on this network (eth0) can see and download your public modules."
        assert "(in 1 h 30 min)" in lines[1]
        capture = started(stack, ["ip", "netns", "exec", f"{lan.name}-airport", sys.executable, "-c", CAPTURE])
        assert capture.stdout.readline() == "listening\n"
        node.send_signal(signal.SIGSTOP)
        move("far")
        node.send_signal(signal.SIGCONT)
        assert capture.stdout.readline() == "9\n"  # It only looks up the gateway.
        assert not laptop.nearby()["active"]
        move("near")
        wait_until_sync(lambda: laptop.nearby()["active"])
        capture.terminate()
        assert set(capture.stdout) <= {"9\n"}
        assert laptop.run("nearby", "off") == "Stopped sharing nearby.\n"


@pytest.mark.skipif(shutil.which("setpriv") is None, reason="setpriv is not installed")
@pytest.mark.parametrize(
    "addresses",
    [
        {"ann": ["fd00:1::7/64", "192.168.1.7/24"], "bob": ["fd00:1::8/64"]},
        {"ann": ["fe80::7/64"], "bob": ["fe80::8/64"]},
    ],
    ids=["one has IPv4", "link-local"],
)
def test_laptops_without_privileges_find_each_other_over_ipv6(lan, tmp_path, addresses):
    lan.ip("switch", "link", "add", "name", "near", "up", "type", "bridge", "mcast_snooping", "0")
    laptops = []
    with ExitStack() as stack:
        for machine, (first, *others) in addresses.items():
            lan.plug_in(machine, "near", first)
            for address in others:
                lan.ip(machine, "address", "add", address, "dev", "eth0")
            laptop = Laptop(lan, machine, tmp_path / machine, shutil.which("setpriv"), "--bounding-set=-net_raw")
            laptop.start(stack)
            laptops.append(laptop)
        for laptop in laptops:
            laptop.run("nearby")
        wait_until_sync(lambda: laptops[0].nearby()["peers"] == 1)
