"""The listener for Docker containers. A part of the loopback network stands in for the bridge."""

from __future__ import annotations

import json
import os
import socket
import sys
from functools import partial
from ipaddress import IPv4Interface
from urllib.parse import urlsplit

import httpx
import pytest

from p2pmods.cli.doctor.docker_firewall import check_docker_firewall
from p2pmods.cli.report.status_summary import summary_lines
from p2pmods.config import load_config
from p2pmods.config.settings import docker
from p2pmods.config.settings.docker import Bridge, docker_build_hint
from p2pmods.mesh.discovery import network_watch
from p2pmods.node import docker_listener
from p2pmods.node.run import run_node
from tests.cli.runner import p2pmods_in_process
from tests.node.api.tokens import API_TOKEN, CORP, SECRET, SERVER, bearer, create
from tests.polling import wait_until
from tests.world import WIDGET

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the bridge")

BRIDGE = Bridge(IPv4Interface("127.17.0.1/16"), 1)


@pytest.fixture(autouse=True)
def bridges(monkeypatch, tmp_path):
    """The bridge that exists, as the last item of a list."""
    found = [BRIDGE]
    monkeypatch.setattr(docker, "read_bridges", lambda: list(filter(None, found[-1:])))
    monkeypatch.setattr(docker, "UFW_DIRECTORY", tmp_path / "ufw")
    monkeypatch.setattr(docker_listener, "RETRY_DELAY", 0.02)
    monkeypatch.setattr(network_watch, "POLL_INTERVAL", 0.02)
    monkeypatch.setattr(network_watch, "EVENT_TIMEOUT", 0.02)
    return found


def container(url, address="127.17.0.2"):
    transport = httpx.AsyncHTTPTransport(local_address=address, verify=False)
    return httpx.AsyncClient(base_url=url, transport=transport, trust_env=False)


def zip_of(module):
    return f"/{module.path}/@v/{module.version}.zip"


async def docker_report(node):
    return (await node.status())["docker"]


async def test_a_container_gets_private_modules_only_with_a_token_that_allows_them(world):
    world.publish()
    for module in (CORP, SECRET):
        world.publish(module, recorded=False)
    public, private = create(world, "public"), create(world, "private", "private")
    async with world.node(docker=True, **SERVER) as node, container((await docker_report(node))["url"]) as http:
        assert (await http.get(zip_of(WIDGET))).content == world.zips[WIDGET]
        for path in map(zip_of, (CORP, SECRET)):
            assert (await http.get(f"/{API_TOKEN}{path}")).status_code == 200
            assert (await http.get(path, headers=bearer(private))).status_code == 200
            assert (await http.get(path, headers=bearer(public))).status_code == 403
            assert (await http.get(path, headers=bearer("mistyped"))).status_code == 401
            refusal = await http.get(path)
            assert refusal.status_code == 401
            assert "append /TOKEN" in refusal.text
        assert (await node.file(WIDGET, "zip")).status_code == 401  # The main listener still needs a token.


async def test_a_container_reaches_only_the_module_proxy_and_only_from_the_bridge(world):
    world.publish()
    async with world.node(docker=True) as node:
        url = (await docker_report(node))["url"]
        async with container(url) as http:
            for path in ("/", "/page.js", "/-/api/v1/status", "/-/metrics"):
                assert (await http.get(path)).status_code == 404
                assert (await http.get(path, headers=bearer(node.secret))).status_code in (401, 404)
            for host, status in (("host.docker.internal:3070", 200), ("other.example", 421)):
                assert (await http.get(zip_of(WIDGET), headers={"Host": host})).status_code == status
        async with container(url, "127.18.0.2") as http:
            with pytest.raises(httpx.TransportError):
                await http.get(zip_of(WIDGET))


@pytest.mark.parametrize("is_inherited", [False, True])
async def test_a_connection_that_arrives_on_another_interface_is_closed(world, bridges, monkeypatch, is_inherited):
    """The client has an address of the bridge's subnet, as a machine on the LAN may."""
    world.publish()
    bridges.append(Bridge(BRIDGE.address, BRIDGE.index + 1))
    with socket.create_server((BRIDGE.host, 0)) as held:
        held.setblocking(False)
        monkeypatch.setattr("tests.world.run_node", partial(run_node, bridge_sockets=[held] * is_inherited))
        async with world.node(docker=True) as node:
            port = held.getsockname()[1] if is_inherited else urlsplit(node.node.url).port
            async with container(f"http://{BRIDGE.host}:{port}") as http:
                with pytest.raises(httpx.TransportError):
                    await http.get(zip_of(WIDGET))


async def test_a_container_gets_no_private_module_from_a_node_without_an_api_token(world):
    world.publish(CORP, recorded=False)
    async with (
        world.node(docker=True, private="corp.example", no_proxy="none") as node,
        container((await docker_report(node))["url"]) as http,
    ):
        session = (await node.control("POST", "sessions", {}))["token"]
        assert (await node.get(zip_of(CORP))).status_code == 200
        assert (await http.get(zip_of(CORP))).status_code == 401
        assert (await http.get(zip_of(CORP), auth=("ada", "guess"))).status_code == 401
        assert not (await http.get(f"/{session}{zip_of(CORP)}")).is_success


async def test_the_node_follows_the_bridge_and_status_says_so(world, bridges):
    async def is_reported(key, text):
        return text in ((await docker_report(node))[key] or "")

    async def shown():
        return "\n".join(summary_lines(await node.status(), ""))

    world.publish()
    bridges.append(None)
    async with world.node(docker=True) as node:
        port = urlsplit(node.node.url).port
        assert "no Docker bridge" in await shown()
        assert not (await node.status())["verdict"]["attention"]
        with socket.create_server((BRIDGE.host, port)):
            bridges.append(BRIDGE)
            await wait_until(lambda: is_reported("problem", "already in use"))
            assert "warning: containers cannot use the node" in await shown()
        await wait_until(lambda: is_reported("url", BRIDGE.host))
        assert f"--build-arg GOPROXY=http://{BRIDGE.host}:{port} " in await shown()
        assert "closed" not in await shown()
        bridges.append(Bridge(IPv4Interface("127.19.0.1/16"), 1))
        await wait_until(lambda: is_reported("url", "127.19.0.1"))
        async with container(f"http://127.19.0.1:{port}", "127.19.0.2") as http:
            assert (await http.get(zip_of(WIDGET))).status_code == 200
        socket.create_server((BRIDGE.host, port)).close()  # The node has released the old address.


def test_the_hint_has_the_flag_or_the_reason_why_there_is_none(tmp_path, bridges):
    def hint(**flags):
        return docker_build_hint(load_config({"data": str(tmp_path), "docker": True, **flags}, {}, lambda: None))

    assert hint(docker=False) is None
    assert "`docker build --build-arg GOPROXY=http://127.17.0.1:3070 .`" in hint()
    assert "already uses the port" in hint(listen="0.0.0.0:3070", allow_remote=True, api_token=API_TOKEN)
    bridges.append(None)
    assert "no Docker bridge" in hint()


def write_ufw(name, text, *, modified_at=1):
    docker.UFW_DIRECTORY.mkdir(exist_ok=True)
    (docker.UFW_DIRECTORY / name).write_text(text)
    os.utime(docker.UFW_DIRECTORY / name, (modified_at, modified_at))


def docker_config(data):
    return load_config({"data": str(data), "docker": True}, {}, lambda: None)


def test_behind_ufw_the_hint_has_a_recipe_that_works_and_says_what_it_allows(tmp_path):
    write_ufw("ufw.conf", "# ENABLED=yes\nENABLED=no\n")
    assert "--network host" not in docker_build_hint(docker_config(tmp_path))
    write_ufw("ufw.conf", "ENABLED=yes\n")
    hint = docker_build_hint(docker_config(tmp_path))
    assert "`docker build --network host --build-arg GOPROXY=http://127.17.0.1:3070 .`" in hint
    assert "private modules" in hint


@pytest.mark.parametrize("is_readable", [True, False])
def test_doctor_names_the_ufw_rules(tmp_path, is_readable):
    if is_readable:
        write_ufw("ufw.conf", 'ENABLED="yes"\n')
    else:
        (docker.UFW_DIRECTORY / "ufw.conf").mkdir(parents=True)
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "config.toml").write_text('docker = true\nlisten = "127.0.0.1:3099"\n')
    done = p2pmods_in_process("doctor", "--json", "--data", str(tmp_path / "data"))
    (check,) = (check for check in json.loads(done.out)["checks"] if check["name"] == "containers")
    assert (done.status, check["severity"]) == (1, "failed")
    for name in ("docker0", "br-+"):
        assert f"sudo ufw allow in on {name} to any port 3099 proto tcp" in check["cure"]


async def test_only_a_container_that_connected_under_the_current_rules_shows_that_ufw_allows_it(world, monkeypatch):
    def check(port):
        (finding,) = check_docker_firewall(docker_config(node.node.config.data), port)
        return finding

    async with world.node(docker=True) as node:
        url, port = (await docker_report(node))["url"], urlsplit(node.node.url).port
        assert check(port).severity == "skipped"
        write_ufw("ufw.conf", "ENABLED=yes\n")
        for address, severity in ((BRIDGE.host, "failed"), ("127.17.0.2", "passed")):
            async with container(url, address) as http:
                await http.get("/")
            assert check(port).severity == severity
    assert check(port).severity == "passed"
    assert check(port + 1).severity == "failed"

    compose = Bridge(IPv4Interface("127.18.0.1/16"), 2, "br-0123456789ab")
    monkeypatch.setattr(docker, "read_bridges", lambda: [BRIDGE, compose])
    assert check(port).severity == "notice"
    assert "docker0" not in check(port).advice
    write_ufw("user.rules", "", modified_at=2**32)
    assert check(port).severity == "failed"
