"""Who reaches the Docker listener, with real bridges. The host, its containers and the LAN are network namespaces."""

from __future__ import annotations

import secrets
import shutil
import subprocess
import sys
from contextlib import ExitStack

import pytest

from p2pmods.cli.installer.service.managers import node_arguments, systemd_socket_unit
from p2pmods.cli.installer.service.settings import ServiceSettings, write_settings
from p2pmods.config.values.values import Address
from tests.namespaces import ip, skip_reason
from tests.polling import wait_until_sync

pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(skip_reason()), reason=skip_reason())]

DEFAULT = "172.17.0.1"
COMPOSE = "br-0123456789ab"
# Prints the status of a request for the dashboard, which only the main listener has.
CLIENT = """
import socket, sys
try:
    with socket.create_connection((sys.argv[1], 3070), 30) as server:
        server.sendall(b"GET / HTTP/1.1\\r\\nHost: 127.0.0.1:3070\\r\\n\\r\\n")
        print(server.recv(12)[9:].decode() or "closed")
except ConnectionError:
    print("closed")
"""
# Plays the socket unit in the file `argv[1]`, and starts the node at the first connection.
MANAGER = """
import os, re, select, socket, sys
unit, listeners = open(sys.argv[1]).read(), []
for host, port in re.findall(r"ListenStream=(.*):(.*)", unit):
    listeners.append(listener := socket.socket())
    listener.setsockopt(socket.SOL_IP, 15, "FreeBind=yes" in unit)
    listener.bind((host, int(port)))
    listener.listen()
    listener.set_inheritable(True)
os.remove(sys.argv[1])
select.select(listeners, [], [])
os.environ.update(LISTEN_PID=str(os.getpid()), LISTEN_FDS=str(len(listeners)))
os.execv(sys.executable, [sys.executable, *sys.argv[2:]])
"""


class DockerHost:
    """A host that runs a node, and the namespaces around it."""

    def __init__(self, cleanup, data):
        self._prefix = f"p2p{secrets.token_hex(4)}-"
        self._cleanup = cleanup
        self._data = data
        self.add("host")

    def add(self, name):
        ip("netns", "add", self._prefix + name)
        self._cleanup.callback(ip, "netns", "delete", self._prefix + name)
        self.ip("link set lo up", name)

    def ip(self, command, name="host"):
        ip("-n", self._prefix + name, *command.split())

    def inside(self, name, *command):
        return ["ip", "netns", "exec", self._prefix + name, *command]

    def bridge(self, name, address):
        self.ip(f"link add {name} up type bridge")
        self.ip(f"address add {address} dev {name}")

    def attach(self, name, port, bridge, address, gateway):
        """Connect a new namespace to the host's interface `port`, which joins `bridge` or has the gateway itself."""
        self.add(name)
        self.ip(f"link add {port} up type veth peer eth0 netns {self._prefix}{name}")
        self.ip(f"link set {port} master {bridge}" if bridge else f"address add {gateway}/24 dev {port}")
        self.ip(f"address add {address} dev eth0", name)
        self.ip("link set eth0 up", name)
        self.ip(f"route add default via {gateway}", name)

    def start(self, *command):
        node = self._cleanup.enter_context(subprocess.Popen(self.inside("host", sys.executable, *command)))
        self._cleanup.callback(node.terminate)

    def up(self):
        self.start("-m", "p2pmods", "up", "--data", str(self._data), "--docker", "--no-mesh", "--upstream", "off")
        wait_until_sync((self._data / "node.json").exists)

    def get(self, name, address):
        command = self.inside(name, sys.executable, "-ISc", CLIENT, address)
        return subprocess.check_output(command, text=True).strip()


@pytest.fixture
def machine(tmp_path):
    with ExitStack() as cleanup:
        machine = DockerHost(cleanup, tmp_path / "data")
        machine.attach("lan", "eth0", None, "192.168.1.2/24", "192.168.1.1")
        machine.bridge("docker0", f"{DEFAULT}/16")
        machine.attach("container", "veth00000a1", "docker0", "172.17.0.2/16", DEFAULT)
        yield machine


def test_containers_of_every_network_are_served_and_no_other_machine_is(machine):
    machine.up()
    assert machine.get("container", DEFAULT) == "404"
    assert machine.get("lan", DEFAULT) == "closed"

    for number, name in ((18, COMPOSE), (19, "chosen-name")):
        gateway = f"172.{number}.0.1"
        machine.bridge(name, f"{gateway}/16")
        machine.attach(name, f"veth00000{number}", name, f"172.{number}.0.2/16", gateway)
        assert machine.get(name, DEFAULT) == "404", "a new network does not wait for the monitor"
        wait_until_sync(lambda name=name, gateway=gateway: machine.get(name, gateway) == "404")
        assert machine.get("lan", gateway) == "closed"

    machine.attach("overlap", "eth1", None, "172.17.5.2/24", "172.17.5.1")
    assert machine.get("overlap", DEFAULT) == "closed", "this LAN uses a part of Docker's subnet"
    for number, name, port in (
        (20, "br-lan", "eth2"),
        (21, "br-ba9876543210", "eth3"),
        (22, "lxdbr0", "veth0123abcd"),
    ):
        gateway = f"172.{number}.0.1"
        machine.bridge(name, f"{gateway}/16")
        machine.attach(name, port, name, f"172.{number}.0.2/16", gateway)
        assert [machine.get(name, address) for address in (DEFAULT, gateway)] == ["closed", "closed"]

    machine.ip(f"link set eth0 master {COMPOSE}")
    wait_until_sync(lambda: machine.get(COMPOSE, DEFAULT) == "closed")
    assert machine.get("container", DEFAULT) == "404"


@pytest.mark.skipif(shutil.which("nft") is None, reason="needs nftables")
def test_the_host_network_passes_a_firewall_that_allows_only_loopback(machine, tmp_path):
    rules = """table ip rules {
        chain input { type filter hook input priority 0; iif != lo tcp dport 3070 reject with tcp reset; }
        chain docker { type nat hook postrouting priority 100; ip saddr 172.17.0.0/16 oifname != docker0 masquerade; }
    }"""
    subprocess.run(machine.inside("host", "nft", "-f", "-"), input=rules, text=True, check=True)
    machine.up()
    assert machine.get("container", DEFAULT) == "closed"
    assert machine.get("host", DEFAULT) == "404"
    machine.ip("link delete veth00000a1")  # Without a container, the bridge has no carrier.
    assert machine.get("host", DEFAULT) == "404"
    assert not (tmp_path / "data" / "containers").exists(), "nothing has shown that the firewall allows containers"


@pytest.mark.parametrize("is_on", [True, False])
def test_a_container_starts_the_node_and_never_gets_the_main_listener(machine, tmp_path, is_on):
    socket = Address("127.0.0.1", 3070)
    flags = {"data": str(tmp_path / "data"), "docker": is_on, "mesh": False, "upstream": "off"}
    write_settings(ServiceSettings({**flags, "allow_remote": True, "allow_anonymous": True}, {}, socket))
    unit = tmp_path / "p2pmods.socket"
    unit.write_text(systemd_socket_unit(socket, DEFAULT))
    machine.ip("address flush docker0")  # The user logs in before Docker starts.
    machine.start("-c", MANAGER, str(unit), *node_arguments())
    wait_until_sync(lambda: not unit.exists())
    machine.ip(f"address add {DEFAULT}/16 dev docker0")
    assert machine.get("container", DEFAULT) == ("404" if is_on else "closed")
    assert machine.get("lan", DEFAULT) == "closed"
    assert machine.get("host", "127.0.0.1") == "200"
