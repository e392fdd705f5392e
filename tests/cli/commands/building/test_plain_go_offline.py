""" "Ready" means that the real `go` command works offline without the wrapper, even where it bypasses the node."""

from __future__ import annotations

import os

import pytest
import trio

from tests.builds.projects.samples import write_files
from tests.cli.commands.machines import fails, succeeds
from tests.cli.sandbox import COLOR, GREET, USES_NODE

AUTHOR = {f"GIT_{role}_{key}": "a@example.com" for role in ("AUTHOR", "COMMITTER") for key in ("NAME", "EMAIL")}
UNREACHABLE = {"GOPROXY": "http://127.0.0.1:9"}
EVERYDAY = "go build ./...; go mod tidy; go list -m all; go mod verify"

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("a shell")]


async def shell(user, line, directory, **env):
    environ = {**os.environ, **AUTHOR, **user.env, **env}
    done = await trio.run_process(
        ["sh", "-ec", line], env=environ, cwd=directory, capture_stdout=True, capture_stderr=True, check=False
    )
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout.decode()


def importing(*paths):
    return {"app.go": "package app\n" + "".join(f'import _ "{path}"\n' for path in paths)}


@pytest.fixture
def ann(machine):
    """A user who has set up nothing."""
    user = machine("ann")
    user.env |= {"P2PMODS_MESH": "off", "GOMODCACHE": str(user.home / "mod")}
    return user


@pytest.fixture
def project(ann):
    return write_files(ann.sandbox.project(COLOR), importing(COLOR.path))


async def test_get_prepares_a_project_and_a_module_to_add(ann, project):
    await succeeds(ann, "get", ".", cwd=project)
    await succeeds(ann, "get", str(GREET))
    await succeeds(ann, "check", cwd=project)
    await shell(ann, EVERYDAY, project, **UNREACHABLE)
    write_files(project, importing(COLOR.path, GREET.path))
    await shell(ann, f"go get {GREET}; {EVERYDAY}", project, **UNREACHABLE)


@pytest.mark.parametrize("env", [{"CI": "true"}, {"P2PMODS_SEED": "true"}])
async def test_get_leaves_the_module_cache_alone_in_ci_and_on_a_server(ann, project, env):
    await succeeds(ann, "get", ".", cwd=project, **env)
    await succeeds(ann, "check", cwd=project, **env)
    assert not list((ann.home / "mod").rglob("*.zip"))
    await fails(ann, "check", cwd=project)
    await succeeds(ann, "check", cwd=project, **USES_NODE)


async def test_other_content_in_the_module_cache_is_reported_and_stays(ann, project):
    await succeeds(ann, "get", ".", cwd=project)
    [recorded] = (ann.home / "mod").rglob("*.ziphash")
    recorded.write_text(other := f"h1:{'A' * 43}=")
    await fails(ann, "check", cwd=project)
    assert "go clean -modcache" in await fails(ann, "get", ".", cwd=project)
    assert recorded.read_text() == other


async def test_the_temporary_cache_of_an_earlier_build_does_not_count(ann, project):
    await succeeds(ann, "get", ".", cwd=project)
    await succeeds(ann, "run", "--offline", "--fresh", "--", "go", "build", cwd=project)
    assert " ready " in await succeeds(ann, "projects")
    await succeeds(ann, "check", cwd=project)


async def test_get_does_not_rely_on_a_stopped_node(ann, project):
    ann.goenv.write_text(f"GOPROXY=http://{ann.env['P2PMODS_LISTEN']}\n")
    await succeeds(ann, "get", ".", cwd=project)
    assert "hint" not in await succeeds(ann, "check", cwd=project)
    await shell(ann, "go build; go clean -modcache", project)
    assert "only from a running node" in await succeeds(ann, "check", cwd=project)


async def test_get_prepares_a_sandbox_that_cannot_reach_the_node(ann, project):
    await succeeds(ann, "get", ".", cwd=project, **USES_NODE)
    await shell(ann, EVERYDAY, project, **UNREACHABLE)


async def test_projects_and_check_name_the_way_out_after_a_clean(ann, project):
    await succeeds(ann, "get", ".", cwd=project)
    await shell(ann, "go clean -modcache", project)
    for text in (await succeeds(ann, "projects"), (await ann.run("check", cwd=project)).out):
        assert all(words in text for words in ("go clean -modcache", " get .", " run ")), text


async def test_get_waits_for_a_running_clean(ann, project, monkeypatch):
    answers = iter([False, True, True])
    monkeypatch.setattr("p2pmods.cli.modules.get_direct.is_cleaning_module_cache", lambda: next(answers, False))
    await succeeds(ann, "get", ".", cwd=project)
    assert not list(answers)
    await shell(ann, EVERYDAY, project, **UNREACHABLE)
