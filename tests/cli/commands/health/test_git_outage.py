"""`status` and `check` say that the Git host is down, and try it only for a person who depends on it."""

from __future__ import annotations

import json
import re
import shlex
from pathlib import Path

import pytest

from p2pmods.node.control import git_hosts
from tests.cli.commands.machines import create_team, succeeds
from tests.sources.upstream.vcs.failing_hosts import LoginHost, saved_login
from tests.sources.upstream.vcs.metered_host import LIB, MeteredHost, go

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.posix("a shell script as SSH"),
    pytest.mark.usefixtures("impatient"),
]

DOWN = "your Git host github.com is down"
TEAM = ("--private", "github.com/corp", "--private-via")


class Desk:
    """A project that imports LIB, and the shells of a user for whom its host is `up` or `down`."""

    def __init__(self, root: Path, web: LoginHost) -> None:
        self.web = web
        self.root = root
        self.host = MeteredHost(root / "host")
        self.user = self.host.machine("ada", GOPRIVATE="github.com/corp")
        self.project = Path(self.user["HOME"])
        (self.project / "app.go").write_text(f'package app\nimport _ "{LIB}/p"\n')
        self.up = {**self.host.extra_env, "GOMODCACHE": self.user["GOMODCACHE"], "TOKEN": "t0ken"}
        self.down = self.up | web.route("ada:s3cret@")
        web.anonymous = 503


@pytest.fixture
async def desk(tmp_path, monkeypatch):
    monkeypatch.setattr(git_hosts, "HOST_TIMEOUT", 600)
    with LoginHost() as web:
        desk = Desk(tmp_path, web)
        await go(desk.user, "mod", "tidy")
        yield desk
    assert web.logins == []


@pytest.fixture
async def ann(machine):
    """A lone developer."""
    ann = machine()
    await ann.go_env("-w", "GOPRIVATE=github.com/corp")
    await ann.set_up("on")
    return ann


async def test_status_leads_with_the_outage_anywhere_until_it_ends(ann, desk):
    assert "Git host" not in await succeeds(ann, "status", cwd=desk.root, **desk.down), "no project is known"
    first, hint, *_ = (await succeeds(ann, "status", cwd=desk.project, **desk.down)).splitlines()
    assert DOWN in first
    assert "503" in first
    assert "p2pmods run --` before" in hint

    await succeeds(ann, "projects", "add", desk.project, **desk.up)
    assert DOWN in await succeeds(ann, "status", "--verbose", cwd=desk.root, **desk.down)
    desk.web.anonymous = 401
    healthy = await succeeds(ann, "status", cwd=desk.root, **desk.down)
    assert "github.com is up" in healthy
    assert "run --" not in healthy
    projects = json.loads(await succeeds(ann, "projects", "--json"))["projects"]
    assert [project["directory"] for project in projects] == [str(desk.project)]


async def test_status_knows_a_project_whose_goprivate_only_its_own_shell_sets(machine, desk):
    ann = machine()
    await ann.set_up("on")
    await succeeds(ann, "projects", "add", desk.project, **desk.up, GOPRIVATE="github.com/corp")
    assert DOWN in await succeeds(ann, "status", cwd=desk.root, **desk.down)


async def test_check_stays_ready_but_reports_the_outage(ann, desk):
    ready, warning, hint = (await succeeds(ann, "check", desk.project, **desk.down)).splitlines()
    assert ready.startswith("Ready to build offline")
    assert DOWN in warning
    assert "p2pmods run --`" in hint
    assert (await succeeds(ann, "check", desk.project, **desk.up)).splitlines() == [ready]


async def test_nothing_is_tried_for_a_script_or_a_user_who_does_not_need_the_host(ann, desk):
    await succeeds(ann, "projects", "add", desk.project, **desk.up)
    cases = [
        (["--json"], {}),
        ([], {"CI": "true"}),
        ([], {"P2PMODS_OFFLINE": "true"}),
        ([], {"P2PMODS_SEED": "true"}),
    ]
    for flags, variables in cases:
        for command in ("status", "check"):
            done = await ann.run(command, *flags, cwd=desk.project, **desk.down, **variables)
            assert "Git host" not in done.out
    await ann.go_env("-u", "GOPRIVATE")
    assert "Git host" not in await succeeds(ann, "status", cwd=desk.project, **desk.down)
    await succeeds(ann, "off")
    assert "Git host" not in await succeeds(ann, "status", cwd=desk.project, **desk.down, GOPRIVATE="github.com")
    assert desk.web.requests == 0


async def test_nothing_is_tried_if_the_node_was_started_offline(machine, desk):
    ann = machine()
    await ann.go_env("-w", "GOPRIVATE=github.com/corp")
    await ann.set_up("on", P2PMODS_OFFLINE="true")
    await succeeds(ann, "status", cwd=desk.project, **desk.down)
    assert desk.web.requests == 0


async def test_nothing_is_tried_on_the_node_route(machine, desk):
    ann = machine()
    await create_team(ann, *TEAM, "node")
    assert "Git host" not in await succeeds(ann, "status", cwd=desk.project, **desk.down)
    assert desk.web.requests == 0


async def test_a_host_that_asks_for_a_login_is_up_and_gets_none(ann, desk):
    desk.web.anonymous = desk.web.after_login = 401
    calls = saved_login(desk.project, desk.web)
    shell = desk.up | desk.web.route() | {"GIT_CONFIG_GLOBAL": str(desk.project / ".gitconfig")}
    assert "github.com is up" in await succeeds(ann, "status", cwd=desk.project, **shell)
    assert DOWN not in await succeeds(ann, "check", desk.project, **shell)
    assert calls.read_text() == ""


async def test_a_newcomer_who_follows_the_advice_of_join_builds_in_an_outage(machine, desk):
    ann, cy = machine(), machine("cy")
    invite, _ = await create_team(ann, *TEAM, "git")
    await succeeds(ann, "get", ".", cwd=desk.project, **desk.up)
    await go(desk.user, "clean", "-modcache")
    told = await cy.set_up("join", invite, "--private-via", "git", **desk.down)
    command = re.search("p2pmods ([^`]+)` in a new clone", told)[1]
    await succeeds(cy, *shlex.split(command), cwd=desk.project, **desk.down)
    await go(desk.user | desk.down, "build", "./...")
    assert "new clone" not in await machine("di").set_up("join", invite, "--private-via", "node")
