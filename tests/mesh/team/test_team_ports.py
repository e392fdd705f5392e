"""Tests which port a team gets, and that teammates find it there."""

from __future__ import annotations

import socket
from dataclasses import replace

import pytest

from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.config.privacy.privacy import Privacy
from p2pmods.config.settings.load import load_config
from p2pmods.config.state.joined_swarms import Memberships
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.mesh.discovery import bind_peer_port
from p2pmods.node import swarms
from tests.mesh.private_swarms import OFFICE
from tests.world import wait_until_connected


@pytest.fixture(params=["default database", "custom database"])
def port_after_joining(request, world, tmp_path, monkeypatch):
    """Return a function that joins OFFICE on a stopped node, and returns the port. It binds no socket."""
    opened = []

    def fake_open(_host, port, _device):
        opened.append(port)
        return bind_peer_port.Sockets(port, (), ())

    async def join(**settings):
        sumdb = world.log.verifier_key if request.param == "custom database" else "sum.golang.org"
        config = load_config({"data": str(tmp_path), "sumdb": sumdb, "mesh": True, **settings}, {}, lambda: None)
        async with open_tasks() as tasks:
            await swarms.StoppedSwarms(config, Privacy(config, GoSettings({})), tasks).join(OFFICE)
        return opened[-1]

    (tmp_path / "tmp").mkdir()
    monkeypatch.setattr(bind_peer_port, "_open", fake_open)
    return join


@pytest.mark.parametrize("was_public", [False, True])
async def test_laptop_listens_on_the_team_port(port_after_joining, tmp_path, was_public):
    if was_public:
        bind_peer_port.save_port(tmp_path, 3071)
    assert [await port_after_joining(), await port_after_joining()] == [3072, 3072]


async def test_server_listens_on_the_main_port(port_after_joining):
    assert await port_after_joining(swarm=f"office:{OFFICE.secret.hex()}") == 3071


@pytest.mark.parametrize("port_after_joining", ["custom database"], indirect=True)
async def test_member_keeps_the_port_that_an_earlier_release_chose(port_after_joining, tmp_path):
    replace(Memberships(), joined={OFFICE.name: OFFICE}).write(tmp_path)
    bind_peer_port.save_port(tmp_path, 3071)
    assert await port_after_joining() == 3071
    assert await port_after_joining(peer_listen=":4000") == 4000


@pytest.mark.slow
async def test_host_in_the_peers_setting_is_found_on_the_team_port(cluster, monkeypatch):
    ann = await cluster.start("ann")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        monkeypatch.setattr(swarms, "PEER_PORT", closed.getsockname()[1])
        monkeypatch.setattr(swarms, "TEAM_PORT", int(ann.peer.split(":")[-1]))
        await wait_until_connected(ann, await cluster.start("bob", peers=[f"127.0.0.1:{swarms.PEER_PORT}"]))
