"""The list of projects: what is added, what rests, and what a restart keeps."""

from __future__ import annotations

import json

import pytest

from p2pmods.base.errors import UserError
from p2pmods.builds.projects.known.registry import MAX_MODES, BuildSettings, Committed
from p2pmods.builds.projects.requirements.needs import Needs
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.values.private_lists import PrivateLists
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.protocol.replication.needs import Need
from tests.builds.projects.registry_home import NEEDS, PLAIN, WIDGET, RegistryHome

DAY = 86400


@pytest.fixture
def machine(tmp_path):
    return RegistryHome(tmp_path)


def test_project_rests_thirty_days_after_its_last_use_unless_it_was_added(machine):
    machine.projects.add(machine.path("added"), PLAIN, NEEDS, is_local=False)
    for name in ("once", "daily"):
        machine.projects.use(machine.path(name), PLAIN, NEEDS)
    machine.now += 29 * DAY
    machine.projects.use(machine.path("daily"), PLAIN, NEEDS)
    machine.now += 2 * DAY
    machine.restart()
    assert machine.names() == ["daily", "added"]
    assert [project.build for project in machine.projects.resting()] == [(WIDGET,)]


def test_added_project_is_not_pushed_out_by_used_ones(machine):
    machine.restart(max_projects=2).add(machine.path("added"), PLAIN, NEEDS, is_local=False)
    for name in "abc":
        machine.projects.use(machine.path(name), PLAIN)
    assert machine.names() == ["c", "added"]


def test_removed_project_stays_removed_until_it_is_added(machine):
    shop = machine.path("shop")
    machine.projects.use(shop, PLAIN, NEEDS)
    assert (machine.projects.remove(shop), machine.projects.remove(shop)) == (True, False)
    machine.restart().use(shop, PLAIN, NEEDS)
    assert machine.names() == []
    machine.projects.add(shop, PLAIN, NEEDS, is_local=False)
    assert machine.names() == ["shop"]


@pytest.mark.posix("symbolic links")
def test_choices_apply_under_every_name_of_a_directory(machine):
    (machine.home / "shop").mkdir()
    (machine.home / "link").symlink_to("shop")
    machine.projects.add(machine.path("shop"), PLAIN, NEEDS, is_local=True)
    machine.projects.use(machine.path("link"), PLAIN, NEEDS)
    machine.projects.add(machine.path("shop"), PLAIN, NEEDS, is_local=False)
    assert [project.is_local for project in machine.projects.all()] == [True]
    assert machine.projects.remove(machine.path("link"))
    machine.projects.use(machine.path("shop"), PLAIN, NEEDS)
    assert machine.names() == []


def test_directory_in_a_module_cache_is_no_project(machine):
    (machine.home / "mod" / "cache" / "download").mkdir(parents=True)
    inside = machine.path("mod/example.org/widget@v1.0.0/sub")
    machine.projects.use(inside, PLAIN, NEEDS)
    with pytest.raises(UserError, match="module cache"):
        machine.projects.add(inside, PLAIN, NEEDS, is_local=False)
    machine.projects.use(machine.path("widget@v2"), PLAIN, NEEDS)
    assert machine.names() == ["widget@v2"]


def test_everything_survives_a_restart_except_the_proxy_that_may_have_a_password(machine):
    private = PrivateLists(*[Patterns("corp.example")] * 3, is_explicit=True, goproxy="https://me:secret@proxy")
    machine.projects.add(machine.path("shop"), BuildSettings((private,), "go1.30.0"), NEEDS, is_local=True)
    fetched, rest = Need("example.org/new@v1.0.0.mod"), Need("example.org/old@v1.0.0.mod")
    machine.projects.update_commits(
        machine.path("shop"), (fetched,), (rest,), Committed(modules={"shop": frozenset("a")})
    )
    before = machine.projects.all()
    assert machine.restart().all() == before
    assert "secret" not in (machine.home / DeclaredFile.PROJECTS.file_name).read_text()


def test_list_of_data_format_1_is_read(machine):
    recent = {"directory": machine.path("new"), "at": machine.now, "needs": [["example.org/widget", "v1.0.0", "zip"]]}
    older = {"directory": machine.path("old"), "at": machine.now, "needs": [], "zips": "example.org/widget@v1.0.0"}
    (machine.home / DeclaredFile.PROJECTS.file_name).write_text(json.dumps([older, {**recent, "zips": None}]))
    machine.restart().use(machine.path("third"), PLAIN)
    users = [project.directory for project in machine.restart().all() if Need(WIDGET.name) in project.build]
    assert users == [machine.path("new"), machine.path("old")]


def test_toolchain_is_needed_for_each_platform_of_the_team(machine):
    toolchain = Need("golang.org/toolchain@v0.0.1-go1.30.1.linux-amd64.zip")
    machine.projects.use(machine.path("shop"), PLAIN, Needs((toolchain,), (toolchain,)))
    assert machine.projects.all()[0].needs(["darwin-arm64", "linux-amd64"]) == (
        toolchain,
        Need("golang.org/toolchain@v0.0.1-go1.30.1.darwin-arm64.zip"),
    )


def test_deleted_directories_displace_no_project(machine):
    projects = machine.restart(max_projects=2, is_followed=True)
    for name in ("old", "new"):
        projects.use(machine.path(name), PLAIN)
        projects.update(machine.path(name), NEEDS)
    for burst in range(3):
        temporary = [machine.path(f"tmp{burst}-{number}") for number in range(5)]
        for directory in temporary:
            projects.use(directory, PLAIN, NEEDS)
        for directory in temporary:
            projects.missing.add(directory)
            projects.update(directory, None)
    assert machine.names() == ["new", "old"]
    projects.missing.add(machine.path("new"))
    assert machine.names() == ["old", "new"], "The files of a deleted project are fetched and announced last."


def test_way_of_building_lasts_until_it_expires(machine):
    shop, tools = machine.path("shop"), BuildMode(modfile="tools.mod", go="1.25.0")
    machine.projects.use(shop, PLAIN, mode=tools)
    machine.now += 29 * DAY
    for number in range(40):
        machine.projects.use(shop, PLAIN, mode=BuildMode(modfile=machine.path(f"editor/go.{number}.mod")))
    (project,) = machine.restart().all()
    assert (tools in project.modes, len(project.modes)) == (True, MAX_MODES)
    machine.now += 2 * DAY
    machine.projects.use(shop, PLAIN)
    assert tools not in machine.projects.all()[0].modes


def test_project_that_was_saved_without_modes_keeps_its_plain_build(machine):
    machine.projects.use(machine.path("shop"), PLAIN, NEEDS)
    saved = json.loads((machine.home / DeclaredFile.PROJECTS.file_name).read_text())
    del saved["projects"][0]["modes"], saved["projects"][0]["problem"]
    (machine.home / DeclaredFile.PROJECTS.file_name).write_text(json.dumps(saved))
    machine.restart().use(machine.path("shop"), PLAIN, Needs(), BuildMode(mod="vendor"))
    (project,) = machine.projects.all()
    assert (project.modes, project.build) == ((BuildMode(), BuildMode(mod="vendor")), (WIDGET,))


@pytest.mark.parametrize("mode", [[], {"work": 1}, {"modfile": "a\0"}, {"go": "1" * 100_000}, {"at": "now"}])
def test_malformed_mode_is_rejected(mode):
    with pytest.raises(ValueError, match="build mode"):
        BuildMode.from_json(mode)


def test_local_mark_is_never_forgotten_to_make_room_for_removals(tmp_path):
    home = RegistryHome(tmp_path)
    projects = home.restart(max_removed=1)
    projects.add(home.path("local"), PLAIN, NEEDS, is_local=True)
    for name in ("first", "second"):
        projects.use(home.path(name), PLAIN, NEEDS)
        projects.remove(home.path(name))
    projects.add(home.path("local"), PLAIN, NEEDS, is_local=False)
    assert [project.is_local for project in home.restart().all()] == [True]


def test_resting_projects_obey_exclusions_and_give_way_to_active_ones(machine):
    projects = machine.restart(max_projects=4)
    for name in ("oldest", "secret/tool", "removed", "other"):
        projects.use(machine.path(name), PLAIN, NEEDS)
    machine.now += 40 * DAY
    projects.add(machine.path("secret"), PLAIN, NEEDS, is_local=True)
    assert projects.remove(machine.path("removed"))
    resting = {project.directory: project.is_local for project in machine.restart().resting()}
    assert resting == {machine.path("secret/tool"): True, machine.path("other"): False}
