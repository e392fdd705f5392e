"""The commands treat a repository as one project, and say when the current project is not kept."""

from __future__ import annotations

import json
import shlex
import subprocess
import time

import pytest

from tests.builds.projects.samples import write_files
from tests.cli.sandbox import GREET, Sandbox
from tests.scripts import require_git

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("symbolic links and shell quoting")]
EMPTY = "module example.com/empty\ngo 1.21\n"


@pytest.fixture
def sandbox(home):
    sandbox = Sandbox(home)
    (sandbox.data / "modules").mkdir(parents=True)
    return sandbox


def repository(home, files):
    """Return a new repository and a second worktree of it."""
    require_git()
    top = write_files(home / "shop", files)
    for command in ("init", "add .", "commit -m first", "worktree add --detach '../hot fix'"):
        git = ["git", "-c", "user.name=a", "-c", "user.email=a@example.com", *shlex.split(command)]
        subprocess.run(git, cwd=top, check=True, capture_output=True)
    return top, home / "hot fix"


async def test_a_repository_is_one_row_whose_commands_work(home, sandbox):
    top, tree = repository(home, {"api/go.mod": EMPTY, "tools/go.mod": EMPTY})
    needs_greet = {"go.mod": f"{EMPTY}require {GREET.path} {GREET.version}\n", "go.sum": sandbox.sums[GREET]}
    write_files(tree / "tools", needs_greet)
    for directory in (top / "api", top / "tools", tree / "tools"):
        await sandbox.p2pmods("projects", "add", directory)
    _, row, *_, hint = (await sandbox.p2pmods("projects")).out.splitlines()
    assert row.startswith(f"{top}  files missing in ../hot fix/tools ")
    status = (await sandbox.p2pmods("status", "--verbose")).out
    assert "0 of 1 project fully cached" in status
    assert "shop (../hot fix/tools)" in status
    summary = json.loads((await sandbox.p2pmods("status", "--json")).out)["projects"]
    assert (summary["ready"], summary["count"]) == (2, 3)
    async with sandbox.upstream.running():
        command = hint.split("`")[1].partition("p2pmods ")[2]
        assert (await sandbox.p2pmods(*shlex.split(command))).status == 0
    write_files(top / "tools", needs_greet)
    assert f"{top}  ready in 3 directories" in (await sandbox.p2pmods("projects")).out
    assert f"{top} (../hot fix/tools, tools)" in (await sandbox.p2pmods("why", str(GREET))).out
    denied = await sandbox.p2pmods("status", "--verbose", P2PMODS_DENY=GREET.path)
    assert denied.out.count("takes a refused version") == 1
    assert (await sandbox.p2pmods("projects", "remove", top)).status == 0
    assert "No projects" in (await sandbox.p2pmods("projects")).out


async def test_the_current_project_is_named_until_it_is_kept(home, sandbox, monkeypatch):
    files = {"go.work": "go 1.21\nuse ./api\n", "api/go.mod": EMPTY, "api/sub/a.txt": "", "tools/go.mod": EMPTY}
    top, tree = repository(home, files)
    write_files(home / "mod", {"a@v1.0.0/go.mod": EMPTY, "cache/download/list": ""})
    (home / "link").symlink_to(top)

    async def note(directory, command="projects"):
        lines = (await sandbox.p2pmods(command, cwd=directory)).out.splitlines()
        return "".join(line for line in lines if " is not kept" in line)

    assert (await note(top / "api/sub", "status")).startswith(f"{top} is")
    await sandbox.p2pmods("projects", "add", home / "link")
    for directory in (top, top / "api/sub", home, home / "mod/a@v1.0.0"):
        assert await note(directory) == ""
    assert (await note(top / "tools")).startswith(f"{top / 'tools'} is")
    await sandbox.p2pmods("projects", "add", cwd=top / "tools")
    assert await note(top / "tools") == ""
    assert "elsewhere in its repository" in await note(tree / "api")
    await sandbox.p2pmods("check", cwd=tree)
    now = time.time
    monkeypatch.setattr(time, "time", lambda: now() + 40 * 86400)
    assert "resting" in await note(tree / "api")
    await sandbox.p2pmods("projects", "remove", top)
    assert "removed" in await note(tree / "api", "status")


async def test_a_ci_job_is_not_told_to_add_its_project(sandbox):
    for value, is_told in (("true", False), ("false", True)):
        assert ("is not kept" in (await sandbox.p2pmods("projects", cwd=sandbox.project(), CI=value)).out) == is_told


async def test_an_added_project_is_not_kept_without_replication(sandbox):
    async with sandbox.upstream.running():
        with sandbox.node(P2PMODS_REPLICATE="off"):
            await sandbox.p2pmods("projects", "add", sandbox.project())
            assert "keeps no projects" in (await sandbox.p2pmods("status", cwd=sandbox.project())).out
