"""What the real `go` fetches from Git reaches the team, although the node gets no request."""

from __future__ import annotations

import json
import os
from dataclasses import replace

import pytest

from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.gomod.patterns import Patterns
from simulations.virtual.git_repos import GitHost
from tests.builds.projects.samples import QUICK, write_files
from tests.builds.replication.replicas import AGREED, has, start, wait_kept
from tests.builds.sessions.held_commands import on_recorded, path_with_waiting_git
from tests.go_commands import go, on_linux, project
from tests.polling import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("Git")]

PRIVATE = "github.com/corp"
LIB, TOOL = (ModuleVersion(f"{PRIVATE}/{name}", "v1.0.0") for name in ("lib", "tool"))
SETTINGS = {"team": replace(AGREED, patterns=Patterns(PRIVATE)), "no_proxy": PRIVATE, "no_sumdb": PRIVATE}


@on_linux  # Only inotify reports the use of an existing clone.
async def test_commit_times_branches_and_tools_are_kept(world, cluster, monkeypatch):
    world.limits = replace(world.limits, projects=replace(QUICK, build_poll_interval=0.05))
    host = GitHost(world.directory / "host")
    host.commit(LIB.path, {"go.mod": f"module {LIB.path}\n", "lib.go": "package lib\n"}, LIB.version)
    host.commit(TOOL.path, {"go.mod": f"module {TOOL.path}\n", "m.go": "package main\nfunc main() {}\n"}, "v1.0.0")
    cache = str(world.directory / "mod")
    environ = {"PATH": os.environ["PATH"], "GOMODCACHE": cache}
    ann = await start(cluster, "ann", module_cache=cache, environ=environ, **SETTINGS)
    seed = await start(cluster, "seed", ann, seed=True, **SETTINGS)
    shell = {"GOMODCACHE": cache, "GOPRIVATE": PRIVATE, **host.extra_env}
    seen = world.directory / "seen"
    on_recorded(monkeypatch, lambda _command: seen.touch())
    waiting = {"PATH": path_with_waiting_git(world.directory, succeeds=True), "DONE": str(seen)}

    async def go_until_seen(directory, line, **options):
        """Git needs no network here, so the command could end before a busy node has had a turn."""
        seen.unlink(missing_ok=True)
        await go(ann, directory, line, **options, **shell | waiting)

    app = project(world, [LIB], go_sum="")
    await go_until_seen(app, "mod tidy")
    await wait_kept(ann, LIB)
    await wait_until(lambda: has(seed, LIB, "info"))
    alone = await go(ann, app, f"list -m -json {LIB}", **shell | {"GOMODCACHE": f"{cache}-alone"})
    assert (await seed.file(LIB, "info")).json()["Time"] == json.loads(alone.stdout)["Time"]

    host.commit(LIB.path, {"fix.go": "package lib\n"})
    await go_until_seen(app, f"get {LIB.path}@main")
    await wait_until(lambda: ann.node.store.upstream_lists.load_response(LIB.path, "main"))
    version = (await ann.get(f"/cached-only/{LIB.path}/@v/main.info")).json()["Version"]
    assert version != LIB.version
    assert version in (app / "go.mod").read_text()

    home = write_files(world.directory / "home", {".profile": ""})
    await go_until_seen(home, f"install -toolexec=false {TOOL.path}@latest", check=False)  # Compiling is slow.
    await wait_kept(ann, TOOL)
    await wait_until(lambda: len(seed.node.store.pinned.files_for(TOOL)) == 2)
