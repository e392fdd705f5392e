"""The cooldown hides young versions from lists and `@latest`. Exact versions are still served."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from functools import partial
from typing import TYPE_CHECKING, cast

import pytest
import trio

from p2pmods.base.errors import FailureVerdict, NotFound
from p2pmods.config.privacy.unchecked_paths import UncheckedPaths
from p2pmods.go.gomod.info import Info, format_info
from p2pmods.go.gomod.module import FileKind, ModuleVersion
from p2pmods.proxy.fetch.limits import SearchLimits
from p2pmods.proxy.fetch.version_cooldown import MAX_EARLIER_MINORS, Cooldown
from p2pmods.proxy.ingest.fetch_result import FetchFailed
from p2pmods.sources.sumdb_client.interface import NoSumdb
from p2pmods.store.trust.evidence import Source, SourceKind
from simulations import upstream_faults as faults
from simulations.upstream_exchange import Fault, UpstreamExchange, send
from tests.go_commands import go, project, run_go
from tests.polling import wait_until
from tests.privacy import FixedPrivacy
from tests.proxy.fetch.dated_versions import LATEST, LIST, ago, listed, publish, set_info_time, widget
from tests.proxy.limits import QUICK_RETRIES
from tests.world import WIDGET, World

if TYPE_CHECKING:
    from p2pmods.proxy.fetch.fetcher import Fetcher
    from p2pmods.sources.upstream.goproxy_list import Upstream


def backdate_log(world: World, *, days: int, name: str = "node") -> None:
    """Make it look as if the node saw the log's current size `days` days ago."""
    file = world.directory / name / "sumdb" / world.log.name / "growth.json"
    file.parent.mkdir(parents=True, exist_ok=True)
    day = (datetime.now(UTC) - timedelta(days=days)).date().isoformat()
    file.write_text(json.dumps({"format": 1, "sizes": {day: world.log.size}}))


@pytest.mark.slow
async def test_version_with_a_young_record_is_hidden_regardless_of_its_info(world: World) -> None:
    publish(world, "v1.0.0", "v1.1.0")
    backdate_log(world, days=8)
    publish(world, "v1.2.0")
    async with world.node(cooldown="7d") as node:
        assert await listed(node) == "v1.0.0 v1.1.0"
        assert (await node.get(LATEST)).json()["Version"] == "v1.1.0"
        for kind in FileKind:
            assert (await node.file(widget("v1.2.0"), kind)).status_code == 200
    async with world.node(cooldown="9d") as node:  # no tree head is that old, so the 2024 time in `.info` counts
        assert await listed(node) == "v1.0.0 v1.1.0 v1.2.0"
    async with world.node() as node:
        assert await listed(node) == "v1.0.0 v1.1.0 v1.2.0"


@pytest.mark.slow
@pytest.mark.go
async def test_patterns_of_another_command_do_not_let_a_backdated_version_through(world: World) -> None:
    publish(world, "v1.0.0")
    backdate_log(world, days=8)
    publish(world, "v1.1.0")
    async with world.node(cooldown="7d") as node:
        await node.control("POST", "sessions", {"private": [{"no_sumdb": WIDGET.path}]})
        found = await go(node, project(world, []), f"list -m -versions {WIDGET.path}")
        assert found.stdout.split()[1:] == [b"v1.0.0"]


async def test_unused_node_with_a_cooldown_records_a_tree_head(world: World) -> None:
    publish(world, "v1.0.0")
    async with world.node(cooldown="7d") as node:
        sizes = await wait_until(lambda: list(node.node.sumdb.growth.sizes.values()), timeout=10)
    assert sizes == [world.log.size]


async def test_version_without_a_record_is_hidden(world: World) -> None:
    publish(world, "v1.0.0")
    backdate_log(world, days=8)
    world.publish(widget("v1.1.0"), recorded=False)
    async with world.node(cooldown="7d") as node:
        assert await listed(node) == "v1.0.0"


async def test_info_time_is_used_until_a_tree_head_is_old_enough(world: World) -> None:
    publish(world, "v1.0.0", days=8)
    publish(world, "v1.1.0", days=7)  # exactly at the boundary
    async with world.node(cooldown="7d") as node:
        for _ in range(2):
            assert await listed(node) == "v1.0.0"
        assert world.request_count("/v1.1.0.info") == 1


@pytest.mark.parametrize(
    ("time", "expected"),
    [
        ("1970-01-01T00:00:00Z", "v1.0.0 v1.1.0"),
        ("2999-01-01T00:00:00Z", "v1.0.0"),
        (None, "v1.0.0"),
        ("0001-01-01T00:00:00Z", "v1.0.0"),
        ("0001-01-01T00:00:01Z", "v1.0.0"),
    ],
)
async def test_future_or_missing_time_counts_as_young(world: World, time: str | None, expected: str) -> None:
    publish(world, "v1.0.0", "v1.1.0")
    set_info_time(world, "v1.1.0", time)
    async with world.node(cooldown="7d") as node:
        assert await listed(node) == expected
        if time is not None and "2999" in time:
            until = (datetime.now(UTC) + timedelta(days=8)).date().isoformat()
            assert (await node.why(widget("v1.1.0")))["cooldown"]["until"] == until


def clock_ahead_by(days: float) -> Fault:
    """Return a fault that makes the upstream's clock `days` days ahead of the local one."""

    async def answer(exchange: UpstreamExchange) -> None:
        date = format_datetime(datetime.now(UTC) + timedelta(days=days), usegmt=True)
        headers = {**exchange.response.headers, "Date": date}
        await send(replace(exchange, response=replace(exchange.response, headers=headers)))

    return answer


async def test_fast_local_clock_does_not_make_versions_older(world: World) -> None:
    publish(world, "v1.0.0", days=20)
    publish(world, "v1.1.0", days=9)
    world.upstream.fault("/", clock_ahead_by(-5))
    async with world.node(cooldown="7d") as node:
        assert await listed(node) == "v1.0.0"


async def test_slow_local_clock_does_not_backdate_tree_heads(world: World) -> None:
    world.upstream.fault("/", clock_ahead_by(5))
    publish(world, "v1.0.0")
    async with world.node() as node:
        assert (await node.file(WIDGET, "mod")).status_code == 200
        await node.wait_proven()
    growth = json.loads((world.directory / "node" / "sumdb" / world.log.name / "growth.json").read_text())
    assert growth["sizes"] == {(datetime.now(UTC) + timedelta(days=5)).date().isoformat(): 1}


@pytest.mark.parametrize("fault", [faults.status(500), faults.hang()])
@pytest.mark.limits(search=SearchLimits(age_timeout=0.5), upstream=QUICK_RETRIES)
async def test_failing_checksum_database_does_not_reveal_young_versions(world: World, fault: Fault) -> None:
    publish(world, "v1.0.0", "v1.1.0")
    backdate_log(world, days=8)
    publish(world, "v1.2.0")
    async with world.node(cooldown="7d") as node:
        assert await listed(node) == "v1.0.0 v1.1.0"
        publish(world, "v1.3.0")
        world.upstream.fault("/lookup/", fault)
        assert await listed(node) == "v1.0.0 v1.1.0"


async def test_retractions_in_the_hidden_latest_version_apply(world: World) -> None:
    publish(world, "v1.0.0", "v1.1.0", "v1.2.0")
    backdate_log(world, days=8)
    world.publish(widget("v1.2.1"), mod=f"module {WIDGET.path}\n\nretract [v1.1.0, v1.2.1] // leaks\n".encode())
    async with world.node(cooldown="7d") as node:
        assert await listed(node) == "v1.0.0"


async def test_recent_patch_of_an_earlier_minor_version_is_hidden(world: World) -> None:
    publish(world, "v1.0.0", "v1.1.0", "v1.2.0-rc.1", "v1.2.1-rc.1", "v2.0.0+incompatible")
    backdate_log(world, days=8)
    publish(world, "v1.0.1", "v1.2.0", "v2.0.1+incompatible", "v1.3.0-rc.1")
    async with world.node(cooldown="7d") as node:
        assert await listed(node) == "v1.0.0 v1.1.0 v1.2.0-rc.1 v1.2.1-rc.1 v2.0.0+incompatible"


async def test_error_names_the_setting_when_all_versions_are_hidden(world: World) -> None:
    world.log.grow(1)
    backdate_log(world, days=8)
    publish(world, "v0.1.0", "v0.2.0")
    until = (datetime.now(UTC) + timedelta(days=8)).date().isoformat()
    async with world.node(cooldown="7d") as node:
        for path in (LIST, LATEST, LIST.replace("/@v", "/cmd/tool/@v")):
            response = await node.get(path)
            assert response.status_code == 404
            assert "cooldown setting (7d)" in response.text
        assert f"{widget('v0.2.0')}, is hidden until {until}" in response.text
        assert f"`go get {widget('v0.2.0')}`" in response.text.partition("\nhint: ")[2]


@pytest.mark.slow
async def test_untagged_module_is_judged_by_its_newest_commit(world: World) -> None:
    now = datetime.now(UTC)
    old, young = (f"v0.0.0-{(now - timedelta(days=days)):%Y%m%d%H%M%S}-abcdefabcdef" for days in (9, 1))
    for version, status in ((old, 200), (young, 404)):
        publish(world, version)
        world.upstream.files[LIST] = b""
        set_info_time(world, version, None)
        world.upstream.files[LATEST] = format_info(Info(version, ago(9 if version == old else 1)))
        set_info_time(world, version, ago(9 if version == old else 1))
        async with world.node(version[7:15], cooldown="7d") as node:
            assert ((await node.get(LIST)).status_code, (await node.get(LATEST)).status_code) == (status, status)
            assert (await node.file(widget(version), "zip")).status_code == 200
            world.upstream.files[LATEST] = b'{"Version":"nonsense"}'
            assert (await listed(node)) == ""


async def test_cached_only_list_ignores_the_cooldown(world: World) -> None:
    publish(world, "v1.0.0", days=1)
    async with world.node(cooldown="7d") as node:
        for kind in FileKind:
            assert (await node.file(WIDGET, kind)).status_code == 200
        assert (await node.get(LIST)).status_code == 404
        assert (await node.get(f"/cached-only{LIST}")).text == "v1.0.0\n"


async def test_session_report_lists_hidden_versions(world: World) -> None:
    publish(world, "v1.0.0", days=9)
    publish(world, "v1.1.0", "v1.2.0", days=1)
    async with world.node(cooldown="7d") as node:
        session = await node.control("POST", "sessions", {})
        assert (await node.get(f"/{session['token']}{LIST}")).text == "v1.0.0\n"
        report = await node.control("DELETE", f"sessions/{session['token']}")
    until = (datetime.now(UTC) + timedelta(days=7)).date().isoformat()
    assert report["held_back"] == [f"{widget('v1.2.0')} until {until}"]


async def test_version_that_the_session_downloaded_is_not_reported_as_hidden(world: World) -> None:
    publish(world, "v1.0.0", days=9)
    publish(world, "v1.1.0", days=1)
    async with world.node(cooldown="7d") as node:
        session = await node.control("POST", "sessions", {})
        assert (await node.get(f"/{session['token']}{LIST}")).text == "v1.0.0\n"
        assert (await node.get(f"/{session['token']}{LIST.removesuffix('list')}v1.1.0.zip")).status_code == 200
        report = await node.control("DELETE", f"sessions/{session['token']}")
    assert report["held_back"] == []


async def test_private_modules_have_no_cooldown(world: World) -> None:
    publish(world, "v1.0.0", days=1)
    async with world.node(cooldown="7d", private="example.org/acme", no_proxy="") as node:
        assert await listed(node) == "v1.0.0"


async def test_list_is_canonicalized_before_the_cooldown_applies(world: World) -> None:
    publish(world, "v1.0.0", days=9)
    publish(world, "v1.1.0", days=1)
    world.upstream.files[LIST] = b" v1.1.0 \r\nv1.0.0\r\n\r\nv1.0.0\r\nv1.1.0 2020-01-01T00:00:00Z\r\n"
    async with world.node(cooldown="7d") as node:
        assert await listed(node) == "v1.0.0"


@pytest.mark.slow
@pytest.mark.limits(upstream=QUICK_RETRIES)
async def test_cooldown_applies_to_the_cached_list_when_the_upstream_fails(world: World) -> None:
    publish(world, "v1.0.0")
    backdate_log(world, days=8)
    publish(world, "v1.1.0")
    async with world.node(cooldown="7d") as node:
        assert await listed(node) == "v1.0.0"
        world.upstream.fault("/@v/list", faults.status(500))
        assert await listed(node) == "v1.0.0"


@pytest.mark.slow
async def test_offline_young_versions_are_hidden_and_cause_no_error(world: World) -> None:
    publish(world, "v1.0.0")
    backdate_log(world, days=8)
    publish(world, "v1.1.0", "v1.2.0")
    async with world.node(cooldown="7d") as node:
        assert await listed(node) == "v1.0.0"
        for version in ("v1.0.0", "v1.1.0"):
            for kind in FileKind:
                assert (await node.file(widget(version), kind)).status_code == 200
        await node.wait_proven()
    async with world.node(cooldown="7d", offline=True) as node:
        assert await listed(node) == "v1.0.0"
        assert (await node.get(LATEST)).json()["Version"] == "v1.0.0"


async def test_offline_cached_info_is_used_until_a_tree_head_is_old_enough(world: World) -> None:
    publish(world, "v1.0.0", days=9)
    publish(world, "v1.1.0", days=1)
    async with world.node(cooldown="7d") as node:
        for version in ("v1.0.0", "v1.1.0"):
            for kind in FileKind:
                assert (await node.file(widget(version), kind)).status_code == 200
    async with world.node(cooldown="7d", offline=True) as node:
        assert await listed(node) == "v1.0.0"


async def test_offline_list_has_the_newest_visible_version_even_if_it_is_not_cached(world: World) -> None:
    publish(world, "v1.0.0", "v1.1.0")
    backdate_log(world, days=8)
    publish(world, "v1.2.0")
    async with world.node(cooldown="7d") as node:
        assert await listed(node) == "v1.0.0 v1.1.0"
        for kind in FileKind:
            assert (await node.file(WIDGET, kind)).status_code == 200
        await node.wait_proven()
    async with world.node(cooldown="7d", offline=True) as node:
        assert await listed(node) == "v1.0.0 v1.1.0"
        assert "v1.1.0, is not cached" in (await node.get(LIST.replace("list", "v1.1.0.zip"))).text


@pytest.mark.slow
async def test_each_record_is_looked_up_once(world: World) -> None:
    publish(world, *(f"v1.{minor}.{patch}" for minor in range(20) for patch in range(3)))
    backdate_log(world, days=8)
    publish(world, "v1.20.0")
    for _ in range(2):
        async with world.node(cooldown="7d") as node:
            assert len((await listed(node)).split()) == 60
            assert await listed(node)
    assert world.request_count("/lookup/") == MAX_EARLIER_MINORS + 3


async def test_why_reports_when_a_hidden_version_appears_and_the_evidence_for_its_age(world: World) -> None:
    publish(world, "v1.0.0")
    backdate_log(world, days=8)
    publish(world, "v1.1.0")
    async with world.node(cooldown="7d") as node:
        today = datetime.now(UTC).date()
        cooldown = (await node.why(widget("v1.1.0")))["cooldown"]
        assert cooldown == {
            "days": 7,
            "until": (today + timedelta(days=8)).isoformat(),
            "since": today.isoformat(),
            "record": 1,
        }
        assert (await node.file(WIDGET, "mod")).status_code == 200
        assert (await node.why(WIDGET))["cooldown"] is None


class DatedUpstream:
    """A fake upstream with versions of given ages in days. It counts the requests that it gets."""

    def __init__(self, ages: dict[str, float]) -> None:
        self.ages = ages
        self.request_count = 0

    async def fetch_query(self, _path: str, version: str) -> tuple[bytes, Source]:
        self.request_count += 1
        return format_info(Info(version, ago(self.ages[version]))), Source(SourceKind.UPSTREAM, "https://u", 0)


def make_cooldown(days: int, published: DatedUpstream) -> Cooldown:
    class NoFiles:
        async def read(self, key: object, _kind: object) -> object:
            raise FetchFailed(str(key), FailureVerdict.NOT_FOUND, [NotFound("upstream", "not there")])

    return Cooldown(
        lambda: (days, ""),
        NoSumdb(),
        cast("Fetcher", NoFiles()),
        cast("Upstream", published),
        privacy=FixedPrivacy(),
        clock=datetime.now(UTC).timestamp,
        limits=SearchLimits(),
    )


@pytest.mark.slow
@pytest.mark.parametrize("young", [0, 1, 2, 5, 300, 19_999, 20_000])
async def test_few_of_20_000_versions_are_looked_up(young: int) -> None:
    versions = [f"v1.0.{patch}" for patch in range(20_000)]
    published = DatedUpstream({version: 1 if i >= 20_000 - young else 99 for i, version in enumerate(versions)})
    visible = await make_cooldown(7, published).old_enough(WIDGET.path, versions)
    assert visible == versions[: 20_000 - young]
    assert published.request_count <= min(2 * young + 1, 300)


def test_toolchains_have_no_cooldown() -> None:
    week = make_cooldown(7, DatedUpstream({}))
    assert week.covers(WIDGET.path)
    assert not week.covers("golang.org/toolchain")
    assert not make_cooldown(0, DatedUpstream({})).covers(WIDGET.path)


@pytest.mark.slow
@pytest.mark.go
async def test_go_chooses_only_versions_that_are_old_enough(world: World) -> None:
    publish(world, "v1.0.0", "v1.1.0", "v1.2.0")
    backdate_log(world, days=8)
    world.publish(widget("v1.3.0"), mod=f"module {WIDGET.path}\n\nretract v1.2.0\n".encode())
    new = world.publish(ModuleVersion("example.org/brand/new", "v0.1.0"))
    project = world.directory / "project"
    project.mkdir()
    (project / "go.mod").write_text("module example.com/main\n\ngo 1.21\n")
    # A library builds at once, whereas a program would compile Go's runtime into the empty build cache.
    (project / "lib.go").write_text(f'package lib\n\nimport _ "{WIDGET.path}"\n')

    async with world.node(cooldown="7d") as node:
        go = partial(run_go, project, node.node.url, world.log.verifier_key)

        async def go_output(*arguments: str) -> str:
            return await trio.to_thread.run_sync(go, *arguments)

        assert (await go_output("list", "-m", "-versions", WIDGET.path)).split()[1:] == ["v1.0.0", "v1.1.0"]
        assert "added example.org/acme/widget v1.1.0" in await go_output("get", f"{WIDGET.path}@latest")
        assert "v1.1.0 => v1.3.0" in await go_output("get", f"{WIDGET.path}@v1.3.0")
        await go_output("build", "./...")
        for command in (("get", "-u", "./..."), ("get", WIDGET.path), ("get", f"{WIDGET.path}@patch")):
            assert "=>" not in await go_output(*command)
        assert "cooldown setting (7d)" in await go_output("get", f"{new.path}@latest")
        assert "added example.org/brand/new v0.1.0" in await go_output("get", str(new))
        assert f"{new.path} {new.version}" in (await go_output("list", "-m", "-u", "all")).splitlines()


async def test_a_module_that_was_used_with_gosumdb_off_is_dated_without_a_lookup(world: World) -> None:
    publish(world, "v1.0.0")
    backdate_log(world, days=8)
    UncheckedPaths(world.directory / "node").add([WIDGET.path])
    async with world.node(cooldown="7d") as node:
        assert await listed(node) == "v1.0.0"
    assert world.request_count("lookup/") == 0
