"""Other commands also reach the parallel node of an overlapping `p2pmods run`."""

from __future__ import annotations

import json
from contextlib import ExitStack, asynccontextmanager

import httpx
import pytest
import trio

from p2pmods.cli.client.parallel_nodes import parallel_nodes
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from tests.cli.sandbox import COLOR, GREET
from tests.polling import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.go,
    pytest.mark.posix("sh"),
    pytest.mark.usefixtures("node_processes"),
]

LIBRARY = ModuleVersion("corp.example/lib", "v1.0.0")
PRIVATE = {"GOPRIVATE": "corp.example"}


@asynccontextmanager
async def job(sandbox, cleanup=None, **env):
    """Yield the GOPROXY of a `p2pmods run` that lasts for the block, or until `cleanup` is closed."""
    with ExitStack() as own:
        started = sandbox.started("run", "--", "sh", "-c", 'echo "$GOPROXY"; exec sleep 600', **env)
        process = (cleanup or own).enter_context(started)
        yield (await trio.to_thread.run_sync(process.stdout.readline)).strip()


@asynccontextmanager
async def lone_parallel_job(sandbox, **env):
    """Like `job`, for a command that outlasts the one whose node had the data directory open."""
    with ExitStack() as cleanup:
        async with job(sandbox), job(sandbox, cleanup, **env) as goproxy:
            assert len(parallel_nodes(sandbox.data)) == 1
        yield goproxy


async def zip_status(goproxy, module):
    async with httpx.AsyncClient(trust_env=False, timeout=60) as client:
        return (await client.get(f"{goproxy}/{FileKey(module, FileKind.ZIP).url_path}")).status_code


def library(sandbox):
    directory = sandbox.home / "lib"
    directory.mkdir()
    (directory / "go.mod").write_text(f"module {LIBRARY.path}\n\ngo 1.21\n")
    return directory


async def test_status_and_stop_see_a_parallel_node_and_its_downloads_are_kept(sandbox):
    async with lone_parallel_job(sandbox) as goproxy:
        assert await zip_status(goproxy, GREET) == 200
        assert goproxy.startswith(json.loads((await sandbox.p2pmods("status", "--json")).out)["api"])
        stopped = await sandbox.p2pmods("stop")
        assert "Stopped the node" in stopped.out
        assert "was using it" in stopped.out
        assert not parallel_nodes(sandbox.data)
        assert json.loads((await sandbox.p2pmods("status", "--json")).out)["api"] is None
        assert "not running" in (await sandbox.p2pmods("stop")).out
    async with job(sandbox, P2PMODS_UPSTREAM="off") as goproxy:
        assert await zip_status(goproxy, GREET) == 200


@pytest.mark.parametrize("command", ["off", "uninstall --yes"])
async def test_off_and_uninstall_stop_a_parallel_node(sandbox, command):
    async with lone_parallel_job(sandbox):
        done = await sandbox.p2pmods(*command.split())
        assert done.status == 0, done.err
        assert not parallel_nodes(sandbox.data)
        assert sandbox.data.exists() == (command == "off")


async def test_pause_applies_to_every_node(sandbox):
    mesh = {"P2PMODS_MESH": "on", "P2PMODS_PEER_LISTEN": "127.0.0.1:0", "P2PMODS_SWARM": f"office:{'ab' * 32}"}
    async with job(sandbox, **mesh), job(sandbox, **mesh):
        [node] = parallel_nodes(sandbox.data)
        for command in ("pause", "resume"):
            done = await sandbox.p2pmods(command)
            assert done.status == 0, done.err
            assert (node.get("peers")["mesh"]["state"] == "paused") == (command == "pause")


async def test_removal_and_new_rules_apply_to_a_running_parallel_node(sandbox):
    assert (await sandbox.p2pmods("get", str(GREET))).status == 0
    async with lone_parallel_job(sandbox) as goproxy:
        assert await zip_status(goproxy, GREET) == 200
        assert (await sandbox.p2pmods("rm", str(GREET))).status == 0
        assert await zip_status(goproxy, GREET) == 403
        assert await zip_status(goproxy, COLOR) == 200
        assert (await sandbox.p2pmods("get", str(GREET))).status == 0
        assert await zip_status(goproxy, GREET) == 200

        (sandbox.data / "config.toml").write_text(f'[[deny]]\nmodule = "{COLOR.path}"\n')
        [node] = parallel_nodes(sandbox.data)
        await wait_until(lambda: node.get("status")["rules"]["deny"])
        assert await zip_status(goproxy, COLOR) == 403


@pytest.mark.parametrize("is_nested", [True, False])
async def test_nested_publish_and_why_use_the_parallel_node(sandbox, is_nested):
    async with lone_parallel_job(sandbox, **PRIVATE) as goproxy:
        env = {**PRIVATE, "GOPROXY": goproxy} if is_nested else PRIVATE
        published = await sandbox.p2pmods("publish", LIBRARY.version, library(sandbox), **env)
        assert published.status == 0, published.err
        assert (sandbox.data / "modules" / FileKey(LIBRARY, FileKind.ZIP).url_path).exists()
        [node] = parallel_nodes(sandbox.data)
        assert bool(node.get("held", {"text": LIBRARY.path})["modules"]) == is_nested

        assert await zip_status(goproxy, GREET) == 200
        node.post("check", {"keys": [], "toolchain": None})  # It waits until the files are stored.
        assert ((await sandbox.p2pmods("why", str(GREET), **env)).status == 0) == is_nested


async def test_nested_import_also_fills_the_parallel_node(sandbox):
    (sandbox.home / "usb").mkdir()
    assert (await sandbox.p2pmods("export", "usb", str(GREET), P2PMODS_DATA=str(sandbox.home / "other"))).status == 0
    async with lone_parallel_job(sandbox, P2PMODS_UPSTREAM="off", P2PMODS_MODULE_CACHE="off") as goproxy:
        imported = await sandbox.p2pmods("import", "usb", GOPROXY=goproxy)
        assert imported.status == 0, imported.err
        assert (sandbox.data / "modules" / FileKey(GREET, FileKind.ZIP).url_path).exists()
        assert await zip_status(goproxy, GREET) == 200
