"""Tests that `p2pmods get` takes a path for a package of a parent module only if the path is not found."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import pytest

from p2pmods.base.system import file_watch
from p2pmods.config.policy.marks import MarkState
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.module import ModuleVersion
from simulations import upstream_faults as faults
from tests.cli.commands.refusals import NOTICE, NodeOwner
from tests.world import quick_zip, zip_h1

if TYPE_CHECKING:
    from tests.world import World

pytestmark = pytest.mark.slow

PARENT: Final = ModuleVersion("example.org/parent", "v1.0.0")
NESTED: Final = ModuleVersion("example.org/parent/nested", "v1.0.0")
REASONS: Final = {
    "denied": "steals",
    "removed": "p2pmods rm",
    "malware": "as malware",
    "forbidden": "403",
    "down": "400",
}


@pytest.fixture(autouse=True)
def _no_waiting_and_no_go(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_watch, "CHECK_INTERVAL", 0.0)
    monkeypatch.setattr("p2pmods.cli.modules.get_with_go.find_real_go", lambda _environ: None)


@pytest.mark.parametrize("kind", REASONS)
async def test_a_parent_does_not_stand_in_for_a_nested_module_that_fails(world: World, kind: str) -> None:
    owner = NodeOwner(world)
    world.publish(PARENT)
    world.publish(NESTED)
    async with world.node(environ=owner.env) as node:
        if kind == "denied":
            rule = f'[[deny]]\nmodule = "{NESTED.path}"\nexact = true\nreason = "steals credentials"\n'
            (node.node.config.data / "config.toml").write_text(rule)
            world.upstream.fault("/@latest", faults.status(404))  # as in a static proxy
        elif kind == "removed":
            node.node.store.remove(NESTED)
        elif kind == "malware":
            world.upstream.fault(f"{NESTED.path}/@v/{NESTED.version}", faults.status(403, NOTICE))
            node.node.store.withdraw(NESTED, MarkState.MALWARE, NOTICE)
        else:
            world.upstream.fault(f"{NESTED.path}/@", faults.status(int(REASONS[kind])))
        targets = [f"{NESTED.path}@latest", f"{NESTED.path}/pkg@latest", f"{NESTED.path}/pkg@v1.0.0"]
        for target in targets + [str(NESTED)] * (kind != "removed"):  # An exact version would lift `rm`.
            done = await owner.run("get", target)
            assert (done.status, REASONS[kind] in done.err, ": not found" in done.err) == (1, True, False), done.err
    assert not world.request_count(f"{PARENT.path}/@")


async def test_a_package_of_a_cached_module_is_found_while_the_upstream_is_down(world: World) -> None:
    owner = NodeOwner(world)
    files = {"go.mod": f"module {PARENT.path}\n".encode(), "pkg/pkg.go": b"package pkg\n"}
    world.upstream.add(PARENT, data := quick_zip(PARENT, files), mod=files["go.mod"])
    world.log.add(PARENT, zip_h1(PARENT, data), hash_go_mod(files["go.mod"]))
    async with world.node(environ=owner.env):
        assert (await owner.run("get", f"{PARENT.path}/pkg@v1.0.0")).status == 0
        world.upstream.fault("", faults.status(400))
        for version in ("v1.0.0", "latest"):
            done = await owner.run("get", f"{PARENT.path}/pkg@{version}")
            assert done.status == 0, done.err


async def test_denied_access_is_explained_without_the_miss_in_the_module_cache(world: World) -> None:
    owner = NodeOwner(world)
    owner.module_cache.mkdir()
    world.upstream.fault(f"{NESTED.path}/@", faults.status(403))
    async with world.node(environ=owner.env, module_cache=str(owner.module_cache)):
        done = await owner.run("get", str(NESTED))
    assert "not cached" not in done.err
    assert done.err.endswith("that the upstream allows you to download it\n")
