"""Projects on disk, and limits under which a node follows and replicates them without delay."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from p2pmods.builds.projects.limits import ProjectLimits
from tests.polling import wait_until
from tests.sessions import go_sum

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.go.gomod.module import ModuleVersion

QUICK = ProjectLimits(follow_interval=0.2, poll_interval=0.1, quiet_duration=0, reread_interval=2)
HASH = f"h1:{'A' * 43}="


def make_quick(world):
    """Use short intervals for the nodes that start from now on. They keep the real clock."""
    world.limits = replace(world.limits, projects=QUICK)


def project_files(world, *modules, go="1.21"):
    requires = "".join(f"require {module.path} {module.version}\n" for module in modules)
    sums = "".join(go_sum(world, module) for module in modules)
    return {"go.mod": f"module example.com/main\n\ngo {go}\n\n{requires}", "go.sum": sums}


def write_files(directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    return directory


async def add_project(world, node, *modules, name="shop", **request):
    """Create a project that requires `modules`, and add it as `p2pmods projects add` does."""
    files = project_files(world, *modules)
    directory = write_files(world.directory / name, files)
    described = {"project": str(directory), "go_sum": files["go.sum"], "selected": list(map(str, modules))}
    await node.control("POST", "projects", {"action": "add", **described, **request})
    return directory


async def wait_summary(node, condition):
    """Wait until `projects` of the node's status meets `condition`, and return it."""

    async def check():
        summary = (await node.status())["projects"]
        return summary if condition(summary) else None

    return await wait_until(check, interval=0.1)


def session_request(directory: Path, *modules: ModuleVersion) -> dict[str, Any]:
    """Write a project, and return the session request that `p2pmods run` sends from its directory."""
    sums = "".join(f"{m.path} {m.version} {HASH}\n{m.path} {m.version}/go.mod {HASH}\n" for m in modules)
    requires = "".join(f"require {m.path} {m.version}\n" for m in modules)
    write_files(directory, {"go.mod": f"module example.com/main\ngo 1.21\n{requires}", "go.sum": sums})
    return {"go_sum": sums, "project": str(directory), "selected": list(map(str, modules))}
