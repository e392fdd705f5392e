"""A node notices when the upstream stops serving a dependency, and mistakes no failure for that."""

from __future__ import annotations

import json
import random
import shutil
import time
from dataclasses import replace

import pytest
import trio

from p2pmods.builds.replication import vanished_check
from p2pmods.builds.replication.vanished_check import DAY, HOUR, VanishedCheck
from p2pmods.cli.report.status_summary import vanished_section
from p2pmods.go.gomod.module import ModuleVersion
from simulations import upstream_faults as faults
from simulations.fake_upstream import FakeUpstream
from tests.builds.projects.samples import add_project
from tests.builds.replication.releases import WITH_GIT, release
from tests.builds.replication.replicas import GADGET, has, start, wait_kept
from tests.mesh.private_modules import TEAM, fetch_statuses
from tests.polling import wait_until
from tests.world import WIDGET

pytestmark = pytest.mark.slow

OTHERS = [ModuleVersion(f"example.org/other{number}", "v1.0.0") for number in range(6)]


class Calendar:
    """A wall clock that the test moves. The node that was started last probes only in `advance`."""

    def __init__(self, cluster, world):
        self.cluster = cluster
        self.world = world
        self.offset = 0
        self.checks = {}

    async def start(self, *modules, **settings):
        """Start a node, with a project that uses `modules` if there are any."""
        self.node = await self.cluster.start("ann", replicate="own", **settings)
        for module in modules:
            self.world.publish(module)
        if modules:
            self.node.node.commands.privacy.evidence.record_confirmed([module.path for module in modules])
            await add_project(self.world, self.node, *modules, action="use")
        for module in modules:
            await wait_kept(self.node, module)
        await self.node.wait_proven()
        return self.node

    async def restart(self, **settings):
        await self.cluster.stop(self.node)
        return await self.start(**settings)

    async def advance(self, seconds):
        """Move the clock, let the node probe for two minutes, and return the paths that it requested."""
        check = await wait_until(lambda: self.checks.get(self.node.node.store))
        check.upstream.network_changed()  # Circuit breakers do not follow the wall clock.
        self.world.upstream.log.clear()
        for step in (seconds, 60, 60):
            self.offset += step
            await check.check_due()
        return [request.path for request in self.world.upstream.log]

    async def vanished(self):
        versions = (await self.node.status())["projects"]["vanished"]["versions"]
        return {ModuleVersion(item["module"], item["version"]) for item in versions}


@pytest.fixture
async def calendar(world, cluster, monkeypatch):
    calendar, real_time = Calendar(cluster, world), time.time

    async def register(check):
        check.store._core.clock = check.store.verdicts._clock = time.time
        calendar.checks[check.store] = check
        await trio.sleep_forever()

    world.limits = replace(world.limits, policy=replace(world.limits.policy, scheduled_probe_interval=0))
    monkeypatch.setattr(time, "time", lambda: real_time() + calendar.offset)
    monkeypatch.setattr(VanishedCheck, "run", register)
    return calendar


async def test_each_zip_costs_one_probe_in_two_weeks_and_a_build_replaces_it(calendar):
    node = await calendar.start(WIDGET, GADGET)
    assert await calendar.advance(10 * DAY) == []
    await node.file(WIDGET, "zip")
    await calendar.restart()
    assert set(await calendar.advance(5 * DAY)) == {f"/{GADGET.path}/@v/v1.0.0.zip"}
    assert await calendar.advance(5 * DAY) == []
    assert len(await calendar.advance(14 * DAY)) == 2


async def test_the_report_follows_the_upstream_through_a_random_history(world, calendar):
    modules, chance = OTHERS[:4], random.Random(1)
    await calendar.start(WIDGET, *modules)
    breakdowns = [faults.status(404), faults.status(410), faults.status(500), faults.login_page()]
    known = set()
    for breakdown in chance.sample([*breakdowns, *[None] * 6], 10):
        gone = set(chance.sample(modules, chance.randrange(5)))
        world.upstream.clear_faults()
        if breakdown is None:
            known = gone
        else:
            world.upstream.fault("/", breakdown)
        for module in gone:
            world.upstream.fault(module.path, faults.status(chance.choice([404, 410])))
        await calendar.advance(chance.choice([15, 400, -1000]) * DAY)
        assert await calendar.vanished() == known


@pytest.mark.parametrize(("status", "has_sumdb"), [(404, True), (410, False)])
async def test_the_only_dependency_vanishes_only_from_a_proxy_that_works(world, calendar, status, has_sumdb):
    await calendar.start(WIDGET, upstream=f"{world.upstream.url},off")
    world.upstream.fault("/", faults.status(status))
    await calendar.advance(15 * DAY)
    assert await calendar.vanished() == set()
    world.upstream.clear_faults()
    world.upstream.fault(WIDGET.path, faults.status(status))
    if not has_sumdb:
        world.upstream.fault("/sumdb/", faults.status(404))
    await calendar.advance(HOUR)
    assert await calendar.vanished() == {WIDGET}


@pytest.mark.parametrize(("status", "expected"), [(404, set()), (410, set(OTHERS[:4]))])
async def test_all_dependencies_vanish_together_only_if_that_is_deliberate(world, calendar, status, expected):
    await calendar.start(*OTHERS[:4])
    world.upstream.fault("/v1.0.0.zip", faults.status(status))
    await calendar.advance(15 * DAY)
    assert await calendar.vanished() == expected


async def test_a_404_during_a_build_counts_unless_it_is_temporary(world, calendar):
    node = await calendar.start(WIDGET, GADGET)
    await calendar.advance(2 * DAY)
    world.upstream.fault(WIDGET.path, faults.status(404, "not found: fetch timed out"))
    assert (await node.file(WIDGET, "zip")).status_code == 200
    assert await calendar.advance(60)
    assert await calendar.vanished() == set()
    world.upstream.clear_faults()
    world.upstream.fault(WIDGET.path, faults.status(404))
    await calendar.advance(HOUR)
    assert await calendar.vanished() == {WIDGET}
    world.upstream.clear_faults()
    await calendar.advance(2 * DAY)
    assert await calendar.vanished() == set()


async def test_a_paused_node_sends_nothing_and_an_outage_costs_few_probes(world, calendar):
    node = await calendar.start(*OTHERS)
    check = calendar.checks[node.node.store]
    check.network.set_paused(True)
    assert await calendar.advance(15 * DAY) == []
    check.network.set_paused(False)
    world.upstream.fault("/", faults.status(500))
    await check.check_due()
    await check.check_due()
    assert 0 < len(set(world.upstream.probes)) <= 3


async def test_a_zip_that_another_list_never_had_is_protected_after_two_weeks_but_not_reported(world, calendar):
    await calendar.start(WIDGET, GADGET)
    async with FakeUpstream(sumdb=world.log.respond).running() as other:
        other.files = dict(world.upstream.files)
        other.remove(WIDGET)
        await calendar.restart(upstream=other.url)
        await calendar.advance(40 * DAY)
        assert calendar.node.node.store.vanished.names() == set()
        await calendar.advance(15 * DAY)
        await calendar.restart(upstream=other.url)
        assert calendar.node.node.store.vanished.names() == {f"{WIDGET}.zip"}
        assert await calendar.vanished() == set()


@pytest.mark.parametrize(
    ("status", "text", "is_default", "expected"),
    [
        (404, "example.org/malware is not approved", False, set()),
        (404, "not found", True, {WIDGET}),
        (404, "removed as malware", False, {WIDGET}),
        (410, "gone", False, {WIDGET}),
    ],
)
async def test_a_teammates_zip_is_reported_only_if_the_proxy_once_had_it(
    world, cluster, calendar, monkeypatch, status, text, is_default, expected
):
    world.publish(WIDGET), world.publish(GADGET)
    ann = await start(cluster, "ann")
    bob = calendar.node = await start(cluster, "bob", ann)
    await add_project(world, ann, WIDGET, GADGET)
    await wait_kept(bob, WIDGET), await wait_kept(bob, GADGET)
    await cluster.stop(ann)
    monkeypatch.setattr(bob.node.commands.privacy, "has_default_upstream", lambda: is_default)
    world.upstream.fault(WIDGET.path, faults.status(status, text))
    for days in (15, 30):
        await calendar.advance(days * DAY)
        assert bob.node.store.vanished.names() == {f"{WIDGET}.zip"}
        assert await calendar.vanished() == expected


async def test_members_with_a_curated_mirror_do_not_take_each_others_copies_for_a_takedown(world, cluster, calendar):
    world.publish(WIDGET), world.publish(GADGET)
    ann = await start(cluster, "ann")
    bob = calendar.node = await start(cluster, "bob", ann)
    await add_project(world, ann, WIDGET, GADGET)
    await wait_kept(bob, WIDGET), await wait_kept(bob, GADGET)
    await cluster.stop(ann)
    world.upstream.fault(f"{WIDGET.path}/@v/", faults.status(404, "not approved"))
    await calendar.advance(40 * DAY)
    cat = calendar.node = await start(cluster, "cat", bob)
    await wait_kept(cat, WIDGET)
    await calendar.advance(0)
    assert cat.node.store.vanished.names() == {f"{WIDGET}.zip"}
    assert await calendar.vanished() == set()


async def test_a_version_from_an_earlier_release_gains_the_proxys_words_as_plain_text(world, calendar):
    await calendar.start(WIDGET, GADGET)
    world.upstream.fault(WIDGET.path, faults.status(404, "malware\x1b[2J\nhint: " + "x" * 5000))
    await calendar.advance(15 * DAY)
    (world.directory / "ann" / "vanished.json").write_text(json.dumps({"zips": [f"{WIDGET}.zip"]}))
    node = await calendar.restart()
    assert await calendar.vanished() == {WIDGET}
    await calendar.advance(0)
    (line,) = [line for line in vanished_section(await node.status(), 5) if "malware" in line]
    assert line.isprintable()
    assert len(line) < 800


async def test_a_private_path_is_neither_probed_nor_used_as_a_control(world, calendar):
    await calendar.start(WIDGET, GADGET)
    await calendar.restart(no_sumdb=GADGET.path)
    world.upstream.remove(WIDGET)
    assert [path for path in await calendar.advance(15 * DAY) if GADGET.path in path] == []
    assert await calendar.vanished() == {WIDGET}


async def test_a_resting_project_is_named_but_not_counted(world, calendar):
    await calendar.start(WIDGET, GADGET)
    shop = str(world.directory / "shop")
    world.upstream.remove(WIDGET)
    await calendar.advance(40 * DAY)
    await calendar.cluster.stop(calendar.node)
    (world.directory / "ann" / "index.sqlite").unlink()
    node = await calendar.start()
    summary = (await node.status())["projects"]
    assert (summary["count"], summary["ready"], summary["resting"]) == (0, 0, 1)
    (version,) = summary["vanished"]["versions"]
    assert (version["projects"], version["resting"]) == ([], [shop])
    assert (await node.why(GADGET))["resting"] == [shop]
    await node.control("POST", "rm", {"modules": [str(WIDGET)]})
    assert await calendar.vanished() == set()
    shutil.rmtree(shop)
    assert (await node.control("GET", "projects"))["resting"] == []


async def test_a_damaged_list_is_found_out_again(world, calendar):
    await calendar.start(WIDGET, GADGET)
    world.upstream.remove(WIDGET)
    await calendar.advance(15 * DAY)
    (world.directory / "ann" / "vanished.json").write_text(json.dumps({"zips": ["../x", 7]}))
    await calendar.restart()
    await calendar.advance(0)
    assert await calendar.vanished() == {WIDGET}


async def test_a_copy_is_probed_at_once_only_if_a_teammate_passes_it_on_as_vanished(world, cluster, calendar):
    world.publish(WIDGET), world.publish(GADGET)
    ann = await start(cluster, "ann")
    bob = calendar.node = await start(cluster, "bob", ann)
    await add_project(world, ann, WIDGET, GADGET)
    await wait_kept(bob, WIDGET), await wait_kept(bob, GADGET)
    await cluster.stop(ann)
    assert await calendar.advance(0) == []
    assert len(set(await calendar.advance(HOUR))) == 2
    world.upstream.remove(WIDGET)
    await calendar.advance(40 * DAY)
    assert await calendar.vanished() == {WIDGET}
    cat = calendar.node = await start(cluster, "cat", bob)
    await wait_kept(cat, WIDGET)
    await calendar.advance(0)
    version = (await cat.why(WIDGET))["vanished"]
    assert (version["copies"], version["here"], version["projects"]) == (2, True, [])
    await cat.control("DELETE", f"swarms/{TEAM.name}")
    await wait_until(lambda: all(team.name != TEAM.name for team in cat.node.commands.projects.last_copies.teams()))
    assert await calendar.vanished() == set()


async def test_a_node_finds_out_by_itself_that_a_new_project_needs_a_vanished_version(world, cluster, monkeypatch):
    quick = replace(
        world.limits.policy, schedule_poll_interval=0.05, scheduled_probe_interval=0, confirmation_delay=0
    )
    world.limits = replace(world.limits, policy=quick)
    monkeypatch.setattr(vanished_check, "PAUSE_FACTOR", 0)
    planned_at, make_plan = [], VanishedCheck._make_plan
    monkeypatch.setattr(VanishedCheck, "_make_plan", lambda check: planned_at.append(time.time()) or make_plan(check))
    node = await cluster.start("ann", replicate="own", mesh=False)
    for module in (WIDGET, GADGET):
        await fetch_statuses(node, world.publish(module))
    await node.wait_proven()
    world.upstream.remove(WIDGET)
    real_time = time.time
    monkeypatch.setattr(time, "time", lambda: real_time() + 15 * DAY)
    await wait_until(lambda: planned_at and planned_at[-1] > real_time())
    await add_project(world, node, WIDGET, GADGET)
    await wait_until(node.node.store.vanished.names)
    assert [bool((await node.why(module))["vanished"]) for module in (WIDGET, GADGET)] == [True, False]


@pytest.mark.posix("Git")
async def test_the_report_covers_releases_but_no_unneeded_or_removed_version(world, calendar):
    node = await calendar.start(environ=WITH_GIT)
    shop = world.directory / release(world, world.publish(GADGET), world.publish())
    await node.control("POST", "projects", {"action": "add", "project": str(shop)})
    await wait_until(lambda: has(node, WIDGET) and has(node, GADGET))
    await node.control("POST", "rm", {"modules": [str(WIDGET)]})
    node.node.store.vanished.add([f"{module}.zip" for module in (WIDGET, GADGET, OTHERS[0])])
    versions = (await node.status())["projects"]["vanished"]["versions"]
    assert [(item["module"], item["projects"]) for item in versions] == [(GADGET.path, [str(shop)])]
