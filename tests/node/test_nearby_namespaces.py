"""A laptop that runs `p2pmods nearby` moves between two networks that have the same addresses."""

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


@pytest.fixture
def lan():
    lan = Lan()
    with ExitStack() as stack:
        for machine in ("switch", "venue", "airport", "laptop"):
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
    env = {"P2PMODS_DATA": str(tmp_path / "data"), "HOME": str(tmp_path), "P2PMODS_OFFLINE": "true"}
    program = [shutil.which("ip"), "netns", "exec", f"{lan.name}-laptop", sys.executable, "-m", "p2pmods"]

    def p2pmods(*arguments):
        return subprocess.run([*program, *arguments], env=env, check=True, capture_output=True, text=True).stdout

    def is_active():
        return json.loads(p2pmods("status", "--json"))["nearby"]["active"]

    def move(bridge):
        for change in (["down"], ["master", bridge], ["up"]):
            lan.ip("switch", "link", "set", "laptop", *change)

    with ExitStack() as stack:

        def started(command, **options):
            process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **options))
            stack.callback(process.kill)
            return process

        p2pmods("swarm", "leave", "public")
        node = started([*program, "up"], env=env)
        read_until(node, "ready ")
        lines = p2pmods("nearby", gateway.partition("/")[0], "--for", "90m").splitlines()
        assert lines[0] == "Anyone on this network (eth0) can see and download your public modules."
        assert "(in 1 h 30 min)" in lines[1]
        capture = started(["ip", "netns", "exec", f"{lan.name}-airport", sys.executable, "-c", CAPTURE])
        assert capture.stdout.readline() == "listening\n"
        node.send_signal(signal.SIGSTOP)
        move("far")
        node.send_signal(signal.SIGCONT)
        assert capture.stdout.readline() == "9\n"  # It only looks up the gateway.
        assert not is_active()
        move("near")
        wait_until_sync(is_active)
        capture.terminate()
        assert set(capture.stdout) <= {"9\n"}
        assert p2pmods("nearby", "off") == "Stopped sharing nearby.\n"
