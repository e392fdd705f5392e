"""macOS's local network restriction, simulated on any operating system."""

from __future__ import annotations

import errno
import platform
import socket
from types import SimpleNamespace

import pytest

from p2pmods.base.system import macos
from p2pmods.node.control.health import find_problems
from tests.cli.commands.health.status_report import make_report
from tests.mesh.discovery.announcements import announced, loopback_addresses, next_hint
from tests.polling import wait_until


def simulate_macos(monkeypatch, release):
    monkeypatch.setattr(macos, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(platform, "release", lambda: release)


class Denied(socket.socket):
    def sendto(self, *_):
        raise OSError(errno.EHOSTUNREACH, macos.NO_ROUTE)


async def test_doctor_names_the_permission_and_discovery_works_once_granted(monkeypatch, mdns_tag):
    simulate_macos(monkeypatch, "24.1.0")
    monkeypatch.setattr(macos, "socket", SimpleNamespace(**vars(socket) | {"socket": Denied}))
    async with announced(mdns_tag, 4001) as (ann, _):
        await wait_until(lambda: ann.statistics().problem)
        (problem,) = find_problems(make_report(health__mdns=ann.statistics().problem))
        assert "Privacy & Security > Local Network" in problem.advice
        monkeypatch.setattr(macos, "socket", socket)
        ann.on_network_changed(loopback_addresses(4001))
        async with announced(mdns_tag, 4002) as (_, bobs_id):
            assert (await next_hint(ann))[0] == bobs_id


@pytest.mark.parametrize(("release", "is_mentioned"), [("23.6.0", False), ("24.0.0", True), ("25.1.0", True)])
def test_permission_is_mentioned_only_from_macos_15(monkeypatch, release, is_mentioned):
    simulate_macos(monkeypatch, release)
    report = make_report(mesh__unreached=[{"address": "10.0.0.2:3071", "reason": macos.NO_ROUTE}])
    assert (macos.ALLOW_HINT in str(find_problems(report))) == is_mentioned
