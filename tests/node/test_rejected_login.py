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
from tests.go_commands import go, project
from tests.polling import wait_until
from tests.proxy.fetch.dated_versions import ago, set_info_time
from tests.world import WIDGET

UPSTREAM = "http://proxy.example"
MODULES = [ModuleVersion(f"example.com/m{number}", "v1.0.0") for number in range(8)]


class WebProxy:
    """The world's upstream, as a web proxy that is in front of itself. The user has the password `old`."""

    def __init__(self, world):
        self.world = world
        self.password = "old"
        self.rejected = []  # the user agent of each request
        self.address = f"127.0.0.1:{world.upstream.port}"
        self.environ = {"HTTP_PROXY": f"http://ada:old@{self.address}"}
        self.node = partial(world.node, environ=self.environ, upstream=UPSTREAM)

    async def respond(self, exchange):
        if exchange.request.headers.get("proxy-authorization") == basic_auth("ada", self.password):
            request = replace(exchange.request, path=exchange.request.path.removeprefix(UPSTREAM))
            await send(replace(exchange, response=self.world.upstream.respond(request)))
        else:
            self.rejected.append(exchange.request.headers.get("user-agent", ""))
            await faults.status(407)(exchange)


@pytest.fixture
async def proxy(world, monkeypatch):
    async def resolve(_resolver, _host):
        return ("127.0.0.1",)

    monkeypatch.setattr(NameResolver, "resolve", resolve)
    monkeypatch.setattr(login_guard, "ACCEPTANCE_TTL", 0)  # The password changes right after it has worked.
    for module in (WIDGET, *MODULES):
        world.publish(module)
    proxy = WebProxy(world)
    world.upstream.fault("/", proxy.respond)
    return proxy


async def rejected_logins(node):
    return (await node.status())["health"]["rejected_logins"]


@pytest.mark.slow
@pytest.mark.limits(projects=QUICK)
async def test_project_downloads_pause_across_a_restart_and_resume_after_a_command(world, proxy):
    async with proxy.node(replicate="auto") as node:
        await node.file(WIDGET, "mod")
        await node.wait_proven()
        proxy.password = "new"
        await add_project(world, node, *MODULES)
        assert await wait_until(partial(rejected_logins, node)) == [{"host": proxy.address, "source": "web_proxy"}]
        assert (await node.status())["upstream"]["state"] == "online"
    async with proxy.node(replicate="auto") as node:
        await wait_until(partial(rejected_logins, node))
        assert len(proxy.rejected) == 2
        proxy.password = "old"
        assert (await node.file(WIDGET, "zip")).status_code == 200
        assert not await rejected_logins(node)
        await wait_until(lambda: all(has(node, module) for module in MODULES))


@pytest.mark.go
@pytest.mark.slow
async def test_go_logs_in_by_itself_during_the_pause_and_its_download_ends_it(world, proxy):
    directory = project(world, [WIDGET])
    newer = world.publish(replace(WIDGET, version="v1.1.0"))
    async with proxy.node() as node:
        run_go = partial(go, node, directory, GOPROXY=f"{node.node.url}|{UPSTREAM}", **proxy.environ)
        await run_go(f"mod download {WIDGET}")
        await node.wait_proven()
        proxy.password = "new"
        await run_go(f"mod download {MODULES[0]}", check=False)
        assert await rejected_logins(node)
        proxy.rejected.clear()
        for line in (f"get {WIDGET.path}@latest", "list -m -u all", f"mod download {MODULES[0]}"):
            assert (await run_go(line, check=False)).returncode == 1
        assert all(agent.startswith("Go-http-client") for agent in proxy.rejected)

        proxy.password = "old"
        await run_go(f"get {WIDGET.path}@latest")
        assert newer.version in (directory / "go.mod").read_text()
        assert not await rejected_logins(node)


@pytest.mark.go
@pytest.mark.slow
async def test_cooldown_still_applies_when_a_paused_login_works_again(world, proxy):
    directory = project(world, [WIDGET])
    newer = world.publish(replace(WIDGET, version="v1.1.0"))
    set_info_time(world, newer.version, ago(days=1))
    async with proxy.node(cooldown="7d") as node:
        run_go = partial(go, node, directory, GOPROXY=f"{node.node.url}|{UPSTREAM}", **proxy.environ)
        await run_go(f"mod download {WIDGET}")
        await node.wait_proven()
        proxy.password = "new"
        await run_go(f"mod download {MODULES[0]}", check=False)
        assert await rejected_logins(node)

        proxy.password = "old"
        await run_go(f"get {WIDGET.path}@latest")
        assert newer.version not in (directory / "go.mod").read_text()
        assert not await rejected_logins(node)
