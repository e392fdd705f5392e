"""Each member keeps the toolchain that its own `go` command would download for a teammate's project."""

from __future__ import annotations

import math
import os
import random
import re
import subprocess
import time
from collections import Counter

import pytest

from p2pmods.base.errors import UserError
from p2pmods.builds.projects.known.registry import BuildSettings, Projects
from p2pmods.builds.projects.requirements.required_files import installed_go
from p2pmods.builds.projects.requirements.working_tree import read_working_tree
from p2pmods.builds.projects.retention.inventory import KeptFile
from p2pmods.builds.replication import toolchains
from p2pmods.builds.replication.toolchains import MAX_DAILY_TOOLCHAINS, MAX_TOOLCHAINS, ToolchainNeeds, ToolchainQuota
from p2pmods.config.values.values import DiskLimit
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gocmd.run_go import find_real_go
from p2pmods.go.gocmd.toolchain_selection import LocalGo, toolchain_module, toolchain_name
from p2pmods.go.gomod.go_line import GoLine
from p2pmods.protocol.replication.catalogs import ProjectSet
from p2pmods.protocol.replication.go_lines import decode_go_lines, encode_go_lines
from p2pmods.protocol.replication.needs import Need, parse_need
from tests.builds.projects.samples import QUICK, add_project, project_files, wait_summary, write_files
from tests.builds.replication.replicas import announced, has, start, wait_copies
from tests.polling import wait_until
from tests.world import WIDGET

OLD_GO = LocalGo("1.21.5", "freebsd", "riscv64")
LINE = GoLine("go", "1.22")
TOOLCHAIN = toolchain_module("go1.22.0", OLD_GO)
AUTO = {"GOTOOLCHAIN": "auto", "GOENV": "off"}


@pytest.fixture
def old_go(monkeypatch):
    monkeypatch.setattr(toolchains, "installed_go", lambda _environ: OLD_GO)


@pytest.fixture
def projects(tmp_path):
    return Projects(tmp_path, time.time, QUICK)


def needed(projects, environ, lines=(LINE,)):
    item = ProjectSet.of(encode_go_lines(lines))
    zips = ToolchainNeeds(projects, environ, time.time, QUICK).of([item])[item]
    return None if zips is None else {toolchain_name(need.key.module) for need in zips}


def zip_of(patch):
    return Need(f"{toolchain_module(f'go1.30.{patch}', OLD_GO)}.zip")


@pytest.mark.slow
@pytest.mark.go
def test_member_needs_the_toolchain_that_go_downloads(tmp_path, projects, monkeypatch):
    go, local, chance = find_real_go(os.environ), installed_go(os.environ), random.Random(1)
    monkeypatch.setattr(toolchains, "installed_go", lambda _environ: local)
    versions = ["1.20", "1.22.3", local.version, "1.98", "1.98rc1", "1.98.0", "1.98.2", "1.98.10", "1.100"]
    names = [*(f"go{version}" for version in versions[1:]), "go1.98.5-corp"]

    def toolchain_line():
        return chance.choice(["", f"toolchain {chance.choice(['default', 'default', *names])}\n"])

    for number in range(80):
        lines = f"go {chance.choice(versions)}\n{toolchain_line()}"
        workspace = {"go.work": f"{lines}use .\n", "go.mod": f"module m\ngo 1.20\n{toolchain_line()}"}
        files = chance.choice([workspace, {"go.mod": f"module m\n{lines}"}])
        directory = write_files(tmp_path / str(number), files)
        setting = chance.choice(["local", *names]) + chance.choice(["", "+auto", "+auto", "+path"])
        setting = chance.choice([setting, setting, "auto", "auto", "path"])
        environ = {"GOTOOLCHAIN": setting, "GOENV": "off", "GOPROXY": "off", "GOPATH": str(tmp_path / "gopath")}
        ran = subprocess.run([go, "version"], cwd=directory, env=environ, capture_output=True, text=True, check=False)
        expected = set(re.findall(r"go: downloading (\S+)", ran.stderr))
        tree = read_working_tree(directory, [BuildMode(toolchain="local")], environ, lambda: OLD_GO)
        assert needed(projects, environ, tree.go_lines) == expected, (files, setting)


@pytest.mark.parametrize(("version", "settings"), [("", {}), ("1.20.3", {}), ("1.21.5", {"GOSUMDB": "off"})])
def test_machine_that_cannot_switch_needs_none(projects, monkeypatch, version, settings):
    monkeypatch.setattr(toolchains, "installed_go", lambda _environ: LocalGo(version, "linux", "amd64"))
    assert needed(projects, AUTO | settings) == set()


def test_need_is_unknown_if_go_fails(projects, monkeypatch):
    def fail(_environ):
        raise UserError("timed out")

    monkeypatch.setattr(toolchains, "installed_go", fail)
    assert needed(projects, AUTO) is None
    assert needed(projects, AUTO, lines=()) == set()


def test_builds_and_later_saved_settings_overrule_the_environment_of_the_node(tmp_path, projects, old_go):
    def build(setting, goroot=""):
        projects.use(str(tmp_path), BuildSettings(), mode=BuildMode(toolchain=setting, goroot=goroot))

    saved = write_files(tmp_path, {"env": "GOTOOLCHAIN=local\n"}) / "env"
    os.utime(saved, (0, 0))
    environ = {"GOENV": str(saved)}
    assert needed(projects, environ) == set()
    for setting in ("auto", "local"):
        build(setting)
        assert needed(projects, environ) == {"go1.22.0"}
    os.utime(saved, (0, time.time() + 60))
    assert needed(projects, environ) == set()
    goroot = write_files(tmp_path / "sdk", {"VERSION": "go1.22.1", "pkg/tool/linux_amd64/link": ""})
    build("auto", str(goroot))
    assert needed(projects, AUTO) == set()
    (goroot / "VERSION").unlink()
    assert needed(projects, AUTO) == {"go1.22.0"}


@pytest.mark.parametrize("version", ["1.022", "1.22.0-a/b", "1.22 x", "1." + "9" * 400, "1.22.0-" + "x" * 600, ""])
def test_invalid_version_is_neither_announced_nor_accepted(version):
    (entry,) = encode_go_lines([GoLine("toolchain", version), LINE])
    assert parse_need(entry.line.decode().removesuffix("\n")) == Need(entry.name, size=0)
    assert decode_go_lines(ProjectSet.of([entry, Need(entry.name.replace("1.22", version))])) == [LINE]


@pytest.mark.parametrize("seed", range(6))
def test_changing_sets_cause_a_limited_number_of_downloads_each_day(seed):
    chance, day = random.Random(seed), 0
    quota = ToolchainQuota(lambda: day * 86400)
    owners = {zip_of(patch): str(patch % (seed + 1)) for patch in range(200)}
    for day in range(2):  # noqa: B007  # The clock reads it.
        downloaded = set()
        for _ in range(15):
            wanted, room = {}, chance.randrange(2 << 30)
            for need in chance.sample(list(owners), 20):
                wanted.setdefault(owners[need], []).append(need)
            chosen = quota.choose(wanted, {}, room)
            assert len(chosen) <= MAX_TOOLCHAINS
            assert sum(chosen.values()) <= room
            downloaded.update(chosen)
        assert MAX_TOOLCHAINS <= len(downloaded) <= MAX_DAILY_TOOLCHAINS
        assert max(Counter(map(owners.get, downloaded)).values()) <= MAX_TOOLCHAINS


def test_member_with_many_releases_does_not_displace_another():
    quota = ToolchainQuota(time.time)
    for first in (100, 200, 300):
        wanted = {"eve": list(map(zip_of, range(first, first + 50)))}
        quota.choose(wanted, {}, math.inf)
    assert zip_of(1) in quota.choose({**wanted, "zoe": [zip_of(1)]}, {}, math.inf)


def test_zip_that_turns_out_too_large_is_not_downloaded_again():
    quota, wanted, room = ToolchainQuota(time.time), {"ann": [zip_of(1)]}, 200 << 20
    assert quota.choose(wanted, {}, room)
    assert not quota.choose(wanted, {zip_of(1): KeptFile(room + 1, True)}, room)
    assert not quota.choose(wanted, {}, room)


async def start_team(world, cluster, **settings):
    """Start Ann, who needs no toolchain, and Bob, who has a copy of her project."""
    world.publish()
    ann = await start(cluster, "ann", environ={"GOTOOLCHAIN": "local"})
    bob = await start(cluster, "bob", ann, **{"environ": AUTO, **settings})
    await add_project(world, ann, WIDGET)
    await wait_copies(ann, 2)
    return ann, bob


async def raise_go_line(world, bob):
    write_files(world.directory / "shop", project_files(world, WIDGET, go=LINE.version))
    await wait_until(lambda: encode_go_lines([LINE])[0].name in announced(bob))


@pytest.mark.slow
async def test_member_with_an_older_go_keeps_its_toolchain_and_the_record(world, cluster, old_go):
    world.publish(TOOLCHAIN)
    ann, bob = await start_team(world, cluster)
    await raise_go_line(world, bob)
    await wait_copies(ann, 2)
    assert (has(ann, TOOLCHAIN), has(bob, TOOLCHAIN)) == (False, True)
    assert f"{TOOLCHAIN}.zip" in bob.node.commands.projects.team.plan.demand
    assert (await bob.control("POST", "clean", {}))["freed"]["files"] == 0
    await cluster.stop(ann)
    await cluster.stop(bob)
    bob = await start(cluster, "bob", offline=True)
    database = world.log.verifier_key.partition("+")[0]
    for path in (f"/{TOOLCHAIN.path}/@v/{TOOLCHAIN.version}.zip", f"/sumdb/{database}/lookup/{TOOLCHAIN}"):
        assert (await bob.get(path)).status_code == 200


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{"seed": True}, {"environ": {"GOTOOLCHAIN": "path"}}], ids=["seed", "path"])
async def test_member_that_needs_none_is_a_copy_without_a_download(world, cluster, old_go, settings):
    ann, bob = await start_team(world, cluster, **settings)
    await raise_go_line(world, bob)
    await wait_copies(ann, 2)
    assert world.request_count("toolchain") == 0


@pytest.mark.slow
@pytest.mark.parametrize("obstacle", ["disk", "denied", "unrecorded"])
@pytest.mark.first_variant
async def test_member_that_lacks_its_toolchain_is_no_copy(world, cluster, old_go, obstacle):
    world.publish(TOOLCHAIN, recorded=obstacle != "unrecorded")
    settings = {"disk": {"disk_limit": DiskLimit(10 << 20, None)}, "denied": {"deny": TOOLCHAIN.path}}
    _, bob = await start_team(world, cluster, **settings.get(obstacle, {}))
    await raise_go_line(world, bob)
    await wait_summary(bob, lambda summary: summary["replication"]["kept"] == 0)
    if obstacle == "unrecorded":
        await wait_until(lambda: world.request_count(f"lookup/{TOOLCHAIN}"))
    assert bob.node.commands.projects.team.plan.complete == {name: [] for name in bob.node.swarms.replicating_teams()}
    assert world.request_count(f"{TOOLCHAIN.version}.zip") == 0
