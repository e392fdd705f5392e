"""A node whose password has changed stops its background downloads, says so, and resumes them by itself."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import pytest

from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.sources.upstream.net import login_guard
from p2pmods.sources.upstream.net.dial import NameResolver
from p2pmods.sources.upstream.proxy.goauth import basic_auth
from simulations import upstream_faults as faults
from simulations.upstream_exchange import send
from tests.builds.projects.samples import QUICK, add_project
from tests.builds.replication.replicas import has
from tests.polling import wait_until
from tests.world import WIDGET

UPSTREAM = "http://proxy.example"
MODULES = [ModuleVersion(f"example.com/m{number}", "v1.0.0") for number in range(8)]


@pytest.mark.slow
@pytest.mark.limits(projects=QUICK)
async def test_project_downloads_pause_across_a_restart_and_resume_after_a_command(world, monkeypatch):
    password, rejected = "old", []

    async def resolve(_resolver, _host):
        return ("127.0.0.1",)

    async def act_as_web_proxy(exchange):
        if exchange.request.headers.get("proxy-authorization") == basic_auth("ada", password):
            request = replace(exchange.request, path=exchange.request.path.removeprefix(UPSTREAM))
            await send(replace(exchange, response=world.upstream.respond(request)))
        else:
            rejected.append(exchange.request.path)
            await faults.status(407)(exchange)

    async def rejected_logins(node):
        return (await node.status())["health"]["rejected_logins"]

    monkeypatch.setattr(NameResolver, "resolve", resolve)
    monkeypatch.setattr(login_guard, "ACCEPTANCE_TTL", 0)  # The password changes right after it has worked.
    for module in (WIDGET, *MODULES):
        world.publish(module)
    world.upstream.fault("/", act_as_web_proxy)
    address = f"127.0.0.1:{world.upstream.port}"
    environ = {"HTTP_PROXY": f"http://ada:old@{address}"}
    running = partial(world.node, environ=environ, upstream=UPSTREAM, replicate="auto")

    async with running() as node:
        await node.file(WIDGET, "mod")
        await node.wait_proven()
        password = "new"
        await add_project(world, node, *MODULES)
        assert await wait_until(partial(rejected_logins, node)) == [{"host": address, "source": "web_proxy"}]
        assert (await node.status())["upstream"]["state"] == "online"
    async with running() as node:
        await wait_until(partial(rejected_logins, node))
        assert len(rejected) == 2
        password = "old"
        assert (await node.file(WIDGET, "zip")).status_code == 200
        assert not await rejected_logins(node)
        await wait_until(lambda: all(has(node, module) for module in MODULES))
