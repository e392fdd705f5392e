"""While the upstream fails, the real `go` gets old answers only where they do no harm, and `status` says so."""

from __future__ import annotations

import json
import re
from random import Random

import pytest
import trio

from p2pmods.base.concurrency.request_context import fail_fast_timeout
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.sources.upstream.errors import Unresponsive
from p2pmods.sources.upstream.goproxy_list import Upstream
from p2pmods.sources.upstream.limits import UpstreamLimits
from p2pmods.sources.upstream.prefix_search import MAX_ARRIVAL_DELAY
from p2pmods.sources.upstream.vcs.errors import classify_error
from simulations import upstream_faults as faults
from tests.go_commands import go, project
from tests.polling import wait_until
from tests.seeds import seeds
from tests.world import WIDGET

pytestmark = [pytest.mark.go, pytest.mark.slow, pytest.mark.limits(upstream=UpstreamLimits(max_attempts=1))]

LIST = f"/{WIDGET.path}/@v/list"


def required(directory):
    return re.search(rf"{WIDGET.path} (\S+)", (directory / "go.mod").read_text())[1]


def push(world, history, *, is_tagged):
    """Add a commit to the main branch. `history` has the versions of all commits, oldest first."""
    tags = [version for version in history if "-" not in version]
    untagged = f"v1.{len(tags) - 1}.1-0.202401020304{len(history):02}-abcdef012345"
    history.append(f"v1.{len(tags)}.0" if is_tagged else untagged)
    world.publish(ModuleVersion(WIDGET.path, history[-1]))
    world.upstream.files[LIST] = "".join(f"{version}\n" for version in history if "-" not in version).encode()
    world.upstream.files[f"/{WIDGET.path}/@v/main.info"] = json.dumps({"Version": history[-1]}).encode()


@pytest.mark.parametrize("seed", seeds(2))
async def test_old_answer_never_lowers_a_requirement_but_is_used_otherwise(world, seed):
    rng, history = Random(seed), []
    push(world, history, is_tagged=True)
    directory = project(world, [WIDGET])
    async with world.node() as node:
        for step in range(4):
            world.upstream.clear_faults()
            if step == 0 or rng.random() < 0.3:
                await go(node, directory, f"get {WIDGET.path}@main")
                last_seen = len(history) - 1
            push(world, history, is_tagged=rng.random() < 0.4)
            before = rng.choice([len(history) - 1, rng.randrange(len(history))])
            await go(node, directory, f"get {WIDGET.path}@{history[before]}")
            world.upstream.fault(f"/{WIDGET.path}/@", faults.status(rng.choice([404, 503])))
            for target in (f"{WIDGET.path}@main", f"{WIDGET.path}{rng.choice(['@latest', '/...@latest', '@v1'])}"):
                result = await go(node, directory, f"get {target}", check=False)
                after = history.index(required(directory))
                assert after >= before
                if target.endswith("@main"):
                    assert (result.returncode == 0) == (last_seen >= before), result.stderr
                before = after


@pytest.mark.parametrize(
    ("line", "is_patient"),
    [
        ("get {}@latest", True),
        ("get {}", True),
        ("get -u {}@v1.0.0", True),
        ("list -m -u all", True),
        ("get example.org/untidy@v1.0.0", True),
        ("get example.org/base@v1.0.0", True),
        ("get {}@v1.0.0", False),
    ],
)
async def test_only_a_command_that_needs_the_newest_version_waits_and_is_reported(
    world, monkeypatch, line, is_patient
):
    timeouts = []
    fetch_list = Upstream.fetch_list

    async def silent(upstream, path):
        if path != WIDGET.path:
            return await fetch_list(upstream, path)
        timeouts.append(fail_fast_timeout())
        await trio.sleep(MAX_ARRIVAL_DELAY * 5)  # A real timeout outlasts the arrival of the other prefix probes.
        raise Unresponsive("proxy", "connection timed out")

    world.publish()
    world.publish(ModuleVersion("example.org/untidy", "v1.0.0"), f'package p\nimport _ "{WIDGET.path}"\n'.encode())
    required = [] if "untidy" in line else [WIDGET]
    if "base" in line:  # Downgrading it also downgrades the module that requires it.
        _, base = (world.publish(ModuleVersion("example.org/base", version)) for version in ("v1.0.0", "v1.1.0"))
        mod = f"module {WIDGET.path}\nrequire {base.path} {base.version}\n".encode()
        required = [world.publish(ModuleVersion(WIDGET.path, "v1.1.0"), mod=mod), base]
    directory = project(world, required, go_sum="")
    async with world.node() as node:
        await go(node, directory, f"mod download all {WIDGET}")
        with monkeypatch.context() as patch:
            patch.setattr(Upstream, "fetch_list", silent)
            await go(node, directory, line.format(WIDGET.path))
        assert (max(timeouts) == 10) if is_patient else (max(timeouts) < 5)
        warnings = [item["text"] for item in (await node.status())["verdict"]["attention"]]
        assert any(f"old answer for {WIDGET.path}@latest (v1." in text for text in warnings) == is_patient
        await node.get(LIST)
        assert (await node.status())["old_answers"] == []


async def test_command_keeps_waiting_if_the_old_answer_would_be_a_downgrade(world, monkeypatch):
    fetch_list = Upstream.fetch_list

    async def late(upstream, path):
        if fail_fast_timeout() < 30:
            raise Unresponsive("proxy", "connection timed out")
        return await fetch_list(upstream, path)

    history = []
    for is_tagged in (True, False, True):
        push(world, history, is_tagged=is_tagged)
    directory = project(world, [ModuleVersion(WIDGET.path, history[1])])
    async with world.node() as node:
        await node.file(WIDGET, "mod")
        monkeypatch.setattr(Upstream, "fetch_list", late)
        await go(node, directory, f"get {WIDGET.path}@latest")
    assert required(directory) == "v1.1.0"


@pytest.mark.parametrize(
    ("reason", "kind", "expected"),
    [
        ("dial tcp 127.0.0.1:443: connect: connection refused", "zip", "v1.0.0"),
        ("dial tcp: lookup example.org: no such host", "mod", "v1.0.0"),
        ("dial tcp: lookup example.org: no such host", "zip", "v1.1.0"),
    ],
)
async def test_upgrade_of_everything_succeeds_without_the_repository(world, monkeypatch, reason, kind, expected):
    async def fail(_upstream, path):
        raise classify_error(f'unrecognized import path "{path}": https fetch: {reason}', "/nowhere")

    directory = project(world, [world.publish()])
    newer = world.publish(ModuleVersion(WIDGET.path, "v1.1.0"))
    async with world.node() as node:
        await node.file(newer, "mod")
        await node.file(newer, kind)
        monkeypatch.setattr(Upstream, "fetch_list", fail)
        await go(node, directory, "get -u ./...")
    assert required(directory) == expected


async def test_retracted_version_does_not_hide_a_downgrade(world):
    world.publish()
    commit = world.publish(ModuleVersion(WIDGET.path, "v1.0.1-0.20240102030405-abcdef012345"))
    world.publish(ModuleVersion(WIDGET.path, "v1.9.0"), mod=f"module {WIDGET.path}\nretract v1.9.0\n".encode())
    directory = project(world, [commit])
    async with world.node() as node:
        await go(node, directory, f"mod download {WIDGET.path}@latest {commit}")
        world.upstream.fault("/@v/list", faults.status(503))
        assert b"downgrade from" in (await go(node, directory, f"get {WIDGET.path}@latest", check=False)).stderr


async def test_abandoned_query_updates_the_list(world, monkeypatch):
    fetch_list = Upstream.fetch_list
    errors = [Unresponsive("proxy", "connection timed out").at("proxy:443")]

    async def silent_once(upstream, path):
        if errors:
            raise errors.pop()
        return await fetch_list(upstream, path)

    world.publish()
    async with world.node() as node:
        await node.file(WIDGET, "mod")
        world.publish(ModuleVersion(WIDGET.path, "v1.1.0"))
        monkeypatch.setattr(Upstream, "fetch_list", silent_once)
        assert (await node.get(LIST)).text == "v1.0.0\n"
        await wait_until(lambda: node.node.store.upstream_lists.highest(WIDGET.path) == "v1.1.0")
        assert (await node.status())["old_answers"], "the command still has to be repeated"
