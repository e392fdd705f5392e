"""Background work withholds the paths that a project suggests to be private, and no others."""

from __future__ import annotations

import json
import shutil

import pytest
import trio

from p2pmods.builds.projects import follower
from p2pmods.builds.projects.follower import Follower
from p2pmods.builds.projects.git.commits import CommitReader
from p2pmods.builds.projects.limits import SessionLimits
from p2pmods.builds.projects.mentions.tree_search import Budget
from p2pmods.builds.sessions.go_sessions import GoSessions
from p2pmods.cli.client.stopped_node import StoppedNode
from p2pmods.cli.report.projects import project_lines
from p2pmods.config.settings.go_upstream import UpstreamChooser
from p2pmods.go.gomod.module import ModuleVersion
from tests.builds.projects.samples import add_project, project_files, wait_summary, write_files
from tests.builds.replication.replicas import GADGET, has, start, wait_kept
from tests.go_commands import go, project
from tests.polling import wait_until
from tests.sessions import fetch_as_get, go_sum
from tests.store.module_caches import fill_module_cache
from tests.world import WIDGET

pytestmark = pytest.mark.slow

SECRET = ModuleVersion("corp.example/lib", "v1.0.0")
WELL_KNOWN = ModuleVersion("golang.org/x/text", "v0.1.0")  # The keeper requests it after the others.
OWNED = ModuleVersion("example.com/lib", "v1.0.0")  # The projects are called example.com/main.
SIBLING = ModuleVersion("corp.example/sibling", "v1.0.0")
REMOTE = {".git/objects/.keep": "", ".git/config": '[remote "origin"]\n\turl = git@git.corp.example:shop.git\n'}
CLONE = {"cache/vcs/1.info": f"git3:https://{SECRET.path}", "cache/vcs/1/objects/pack/1": ""}
HOSTED_URL = "https://git.hosting.example/team/repository"
HOSTED_CLONE = CLONE | {"cache/vcs/1.info": f"git3:{HOSTED_URL}"}
HOSTED_INFO = {
    f"cache/download/{SECRET.path}/@v/{SECRET.version}.info": json.dumps(
        {"Version": SECRET.version, "Origin": {"VCS": "git", "URL": HOSTED_URL}}
    )
}
NOT_IN_SUMDB = {"private": "corp.example", "no_proxy": "none", "no_sumdb": "corp.example"}


async def start_warm(world, cluster, extra_files):
    for module in SECRET, SIBLING, OWNED, WELL_KNOWN, GADGET:
        world.publish(module)
    cache = write_files(fill_module_cache(world, world.directory / "project-cache", SECRET), extra_files)
    return await cluster.start("ann", replicate="own", module_cache=str(cache)), cache


@pytest.mark.parametrize(("action", "extra_files"), [("use", {}), ("add", CLONE)])
async def test_path_without_evidence_is_only_linked(world, cluster, action, extra_files):
    node, cache = await start_warm(world, cluster, extra_files)
    write_files(world.directory / "shop", REMOTE)
    shop = await add_project(world, node, SECRET, action=action)
    await wait_kept(node, SECRET)
    await cluster.stop(node)
    shutil.rmtree(cache)
    write_files(shop, project_files(world, world.publish(ModuleVersion(SECRET.path, "v1.1.0")), WELL_KNOWN))
    node = await cluster.start("ann", replicate="own")
    await wait_kept(node, WELL_KNOWN)
    await node.wait_proven()
    assert world.request_count(SECRET.path) == 0
    report = await node.control("GET", "projects")
    assert report["projects"][0]["withheld"] == 1
    assert "GOPRIVATE" in "".join(project_lines(report, is_running=True))


@pytest.mark.parametrize("evidence", ["request", "mention"])
async def test_new_evidence_wakes_the_keeper(world, cluster, evidence):
    node = await cluster.start("ann", replicate="own")
    await add_project(world, node, world.publish(OWNED), action="use")
    await wait_summary(node, lambda summary: summary["withheld"])
    assert world.request_count(OWNED.path) == 0
    world.publish(mod=f"module {WIDGET.path}\nrequire {OWNED.path} v0.1.0\n".encode())
    await node.file(OWNED if evidence == "request" else WIDGET, "mod")
    await wait_kept(node, OWNED)


async def heard(world, node, *expected):
    """Wait for the keeper and the lookups, and return the modules that the upstream has heard of."""
    for module in (*expected, WELL_KNOWN):
        await wait_kept(node, module)
    await node.wait_proven()
    return {module for module in (SECRET, SIBLING, OWNED, GADGET) if world.request_count(module.path)}


@pytest.mark.parametrize(
    ("in_project", "in_cache", "public"),
    [
        pytest.param({}, {}, {SECRET, SIBLING, GADGET}, id="module path"),
        pytest.param(REMOTE, {}, {GADGET}, id="remote"),
        pytest.param({}, CLONE, {GADGET}, id="clone"),
        pytest.param({}, HOSTED_CLONE | HOSTED_INFO, {GADGET}, id="vanity"),
        pytest.param({}, HOSTED_CLONE, {SECRET, SIBLING, GADGET}, id="unrelated clone"),
        pytest.param({"build.sh": "HOST=corp.example\nexport GOPRIVATE=$HOST/lib"}, {}, {GADGET}, id="script"),
        pytest.param({"README": "Set GOPRIVATE for github.com."}, {}, {SECRET, SIBLING, GADGET}, id="no owner"),
        pytest.param({"vendor/modules.txt": ""}, {}, set(), id="vendored"),
        pytest.param({".git/objects/.keep": ""}, {}, set(), id="unreadable remotes"),
    ],
)
async def test_warm_project_withholds_only_what_it_suggests_to_be_private(
    world, cluster, in_project, in_cache, public
):
    node, _ = await start_warm(world, cluster, in_cache)
    write_files(world.directory / "shop", in_project)
    await add_project(world, node, SECRET, SIBLING, OWNED, GADGET, WELL_KNOWN, action="use")
    assert await heard(world, node, *public) == public


@pytest.mark.parametrize(("first", "public"), [(REMOTE, {GADGET}), ({"vendor/modules.txt": ""}, {SECRET, GADGET})])
async def test_only_a_reason_about_the_path_holds_in_another_project(world, cluster, first, public):
    node, _ = await start_warm(world, cluster, {})
    write_files(world.directory / "shop", first)
    await add_project(world, node, SECRET, action="use")
    await wait_kept(node, SECRET)
    await add_project(world, node, SECRET, GADGET, WELL_KNOWN, name="toy", action="use")
    assert await heard(world, node, *public) == public


@pytest.mark.go
@pytest.mark.parametrize(
    ("required", "patterns", "in_cache", "public"),
    [
        pytest.param([], "", {}, {SIBLING, GADGET}, id="nothing cached"),
        pytest.param([SECRET], "", {}, {GADGET}, id="cached without the node"),
        pytest.param([SECRET], "unrelated.example", {}, {GADGET}, id="unrelated pattern"),
        pytest.param([SECRET], "", CLONE, {GADGET}, id="clone without a pattern"),
        pytest.param([SECRET], SECRET.path, CLONE, {SIBLING, GADGET}, id="explained"),
    ],
)
async def test_download_confirms_only_settings_that_explain_the_cache(
    world, cluster, reviewed, required, patterns, in_cache, public
):
    node, _ = await start_warm(world, cluster, in_cache)
    shop = write_files(project(world, [*required, world.publish()]), REMOTE)
    with (shop / "go.sum").open("a") as sums:  # `go` could request this module, but nothing imports it.
        sums.write(go_sum(world, SIBLING))
    await go(node, shop, "list -buildvcs=false -deps .", GOPRIVATE=patterns)
    await wait_until(lambda: reviewed)
    await add_project(world, node, *required, SIBLING, GADGET, WELL_KNOWN, name=shop.name, action="use")
    assert await heard(world, node, *public) == public


@pytest.mark.go
@pytest.mark.parametrize("private", [[SECRET], []])
async def test_download_with_the_projects_pattern_releases_the_owners_cached_module(world, cluster, private):
    node, cache = await start_warm(world, cluster, {})
    fill_module_cache(world, cache, SIBLING)
    shop = write_files(project(world, [*private, SIBLING, world.publish()]), REMOTE)
    await go(node, shop, "list -buildvcs=false -deps .", GOPRIVATE=SECRET.path)
    await wait_until(lambda: world.request_count(f"lookup/{SIBLING}"))
    assert world.request_count(SECRET.path) == 0


@pytest.mark.go
async def test_download_confirms_only_its_own_go_sum_even_after_a_restart(world, cluster, reviewed):
    for module in SECRET, SIBLING, WELL_KNOWN:
        world.publish(module)
    node = await cluster.start("ann", replicate="off")  # So nothing is verified before the restart.
    shop = write_files(project(world, [world.publish()]), REMOTE)
    with (shop / "go.sum").open("a") as sums:
        sums.write(go_sum(world, SIBLING))
    await go(node, shop, "list -buildvcs=false -deps .")
    await wait_until(lambda: reviewed)
    await cluster.stop(node)
    assert world.request_count(SIBLING.path) == 0
    write_files(shop, project_files(world, SECRET, SIBLING, WELL_KNOWN))
    node = await cluster.start("ann", replicate="own")
    assert await heard(world, node, SIBLING) == {SIBLING}


@pytest.mark.go
async def test_download_confirms_no_vendored_path(world, cluster, reviewed):
    node, _ = await start_warm(world, cluster, {})
    shop = write_files(project(world, [world.publish(), SIBLING, WELL_KNOWN]), {"vendor/modules.txt": ""})
    await go(node, shop, f"list -mod=mod {WIDGET.path}")
    await wait_until(lambda: reviewed)
    assert world.request_count(f"{WIDGET.path}/@v/{WIDGET.version}.zip")
    assert await heard(world, node) == set()


@pytest.mark.parametrize(
    ("is_default", "patterns", "script", "public"),
    [
        (True, SECRET.path, "", {SIBLING, OWNED}),
        (True, SECRET.path, f"GOPRIVATE={SECRET.path}", {SIBLING, OWNED}),
        (True, SECRET.path, f"GONOSUMDB={OWNED.path}", {SIBLING}),
        (False, SECRET.path, "", set()),
        (True, "", "", set()),
    ],
)
async def test_cached_module_is_public_if_private_ones_are_cloned(
    world, cluster, monkeypatch, is_default, patterns, script, public
):
    monkeypatch.setattr(UpstreamChooser, "is_default", lambda _self, _step: is_default)
    modules = list(map(world.publish, (SECRET, SIBLING, OWNED)))
    cache = write_files(world.directory / "cache", CLONE)
    for module in modules:
        fill_module_cache(world, cache, module)
    node = await cluster.start("ann", replicate="own", module_cache=str(cache), private=patterns)
    write_files(world.directory / "shop", {"Makefile": script})
    upgrades = {module: world.publish(ModuleVersion(module.path, "v1.1.0")) for module in modules}
    await add_project(world, node, *upgrades.values(), world.publish(WELL_KNOWN), action="use")
    assert await heard(world, node, *(upgrades[module] for module in public)) == public


@pytest.mark.go
@pytest.mark.parametrize("is_default", [True, False])
async def test_download_of_a_mentioned_module_is_looked_up_only_if_the_public_proxy_has_it(
    world, cluster, monkeypatch, is_default
):
    monkeypatch.setattr(UpstreamChooser, "is_default", lambda _self, _step: is_default)
    node = await cluster.start("ann", replicate="own")
    shop = project(world, [world.publish(SIBLING), world.publish(WELL_KNOWN)])
    write_files(shop, {"Makefile": f"export GOPRIVATE={SECRET.path}"})
    await go(node, shop, "mod download")
    await node.wait_proven()
    await wait_until(lambda: bool(world.request_count(f"lookup/{SIBLING}")) == is_default)


@pytest.mark.posix("the test runs Git in a shell")
@pytest.mark.parametrize("branch", ["main", "topic"])
async def test_pattern_in_a_fetched_commit_applies_before_the_merge(world, cluster, branch):
    node, _ = await start_warm(world, cluster, {})
    commit = "git add . && git -c user.name=Ann -c user.email=ann@corp.example commit -qm change"
    origin = write_files(world.directory / "origin", project_files(world, world.publish()))
    await trio.run_process(["sh", "-ec", f"git init -qb main && {commit} && git clone -q . ../shop"], cwd=origin)
    await add_project(world, node, WIDGET)
    write_files(origin, project_files(world, SIBLING, GADGET, WELL_KNOWN))
    write_files(origin, {"deploy/Containerfile": "ENV GOPRIVATE corp.example"})
    push = f"git checkout -qB {branch} && {commit} && git checkout -q main && git -C ../shop fetch -q"
    await trio.run_process(["sh", "-ec", push], cwd=origin)
    assert await heard(world, node, GADGET) == {GADGET}
    [report] = (await node.control("GET", "projects"))["projects"]
    assert (report["withholding"]["reason"], report["withholding"]["patterns"]) == ("script", ["corp.example"])


@pytest.mark.parametrize(
    ("entries", "action", "public"),
    [(1000, "use", {GADGET}), (4, "use", set()), (4, "add", {GADGET})],
    ids=["large", "too large", "too large but added"],
)
async def test_large_tree_is_searched_before_its_paths_are_sent(world, cluster, monkeypatch, entries, action, public):
    monkeypatch.setattr(follower, "FOR_POLL", Budget(0, 0))
    monkeypatch.setattr(follower, "FULL", Budget(entries, 1 << 20))
    node, _ = await start_warm(world, cluster, {})
    write_files(world.directory / "shop", {"Jenkinsfile": "GOPRIVATE=corp.example", "a/b/c/d/e": "text"})
    await add_project(world, node, SIBLING, GADGET, WELL_KNOWN, action=action)
    assert await heard(world, node, *public) == public


async def test_get_confirms_despite_a_clone_but_withholds_its_owner(world, cluster):
    node, _ = await start_warm(world, cluster, CLONE)
    shop = write_files(world.directory / "shop", project_files(world, SECRET, GADGET))
    await fetch_as_get(node, GADGET, project=str(shop), go_sum=(shop / "go.sum").read_text())
    write_files(shop, project_files(world, SECRET, SIBLING, OWNED, WELL_KNOWN))
    assert await heard(world, node, OWNED) == {OWNED, GADGET}


@pytest.mark.go
@pytest.mark.parametrize(
    ("is_default", "patterns", "public"),
    [(True, SECRET.path, {OWNED}), (False, SECRET.path, set()), (True, "", set())],
)
async def test_another_owners_pattern_releases_a_cached_module_only_with_the_default_proxy(
    world, cluster, reviewed, monkeypatch, is_default, patterns, public
):
    monkeypatch.setattr(UpstreamChooser, "is_default", lambda _self, _step: is_default)
    node, cache = await start_warm(world, cluster, {})
    fill_module_cache(world, cache, OWNED)
    shop = project(world, [OWNED, WELL_KNOWN])
    await go(node, shop, "list -deps .", GOPRIVATE=patterns)
    await wait_until(lambda: reviewed)
    await wait_until(lambda: all(world.request_count(module.path) for module in public))
    assert await heard(world, node, OWNED) == public


async def test_upgrade_releases_the_paths_that_only_a_missing_license_withheld(world, cluster):
    node, _ = await start_warm(world, cluster, {})
    write_files(world.directory / "shop", {".git/objects/.keep": ""})  # This withholds every path.
    shop = await add_project(world, node, SECRET, OWNED, GADGET, WELL_KNOWN, action="use")
    assert await heard(world, node) == set()
    await cluster.stop(node)
    data = node.node.config.data
    saved = json.loads((data / "projects.json").read_text())
    for item in saved["projects"]:
        del item["owners"], item["hints_complete"]
        item.update(open_source=False, unlicensed=[])
    write_files(data, {"projects.json": json.dumps(saved)})
    assert GADGET.path in json.loads((data / "doubtful.json").read_text())
    write_files(shop, REMOTE)
    node = await cluster.start("ann", replicate="own")
    await wait_kept(node, GADGET)
    assert await heard(world, node) == {GADGET}


@pytest.mark.posix("the test runs Git in a shell")
@pytest.mark.parametrize("is_reading", [False, True], ids=["between reads", "during a read"])
async def test_pattern_that_a_makefile_gains_applies_to_the_next_commit(world, cluster, monkeypatch, is_reading):
    node, _ = await start_warm(world, cluster, {})
    commit = "git add . && git -c user.name=Ann -c user.email=ann@corp.example commit -qm change"
    origin = write_files(world.directory / "origin", project_files(world, world.publish()))
    await trio.run_process(["sh", "-ec", f"git init -q && {commit} && git clone -q . ../shop"], cwd=origin)
    shop = await add_project(world, node, WIDGET, action="use")
    await wait_until(lambda: node.node.commands.projects.projects.stamps.get(str(shop)))
    read_refs, has_fetched = CommitReader.refs, trio.Event()

    async def edit_and_fetch():
        write_files(shop, {"Makefile": "export GOPRIVATE = corp.example"})
        write_files(origin, project_files(world, SECRET, GADGET, WELL_KNOWN))
        await trio.run_process(["sh", "-ec", f"{commit} && git -C ../shop fetch -q"], cwd=origin)

    async def read_refs_late(reader):
        monkeypatch.setattr(CommitReader, "refs", read_refs)
        monkeypatch.setattr(Follower, "check_trees", lambda *_: set())  # The next poll could beat the keeper.
        await has_fetched.wait()  # Two fetches at once would compete for the ref.
        await edit_and_fetch()
        return await read_refs(reader)

    if is_reading:
        monkeypatch.setattr(CommitReader, "refs", read_refs_late)
        await trio.run_process(["git", "fetch", "-q"], cwd=shop)
        has_fetched.set()
    else:
        await edit_and_fetch()
    assert await heard(world, node) == {GADGET}


async def test_private_path_goes_only_to_a_proxy_that_has_served_one(world, cluster):
    other = world.publish(ModuleVersion("corp.example/other", "v1.0.0"))
    node = await cluster.start("ann", replicate="own", private="corp.example", no_proxy="", no_sumdb="corp.example")
    await add_project(world, node, world.publish(SECRET), other, world.publish(WELL_KNOWN), action="use")
    await wait_kept(node, WELL_KNOWN)
    assert (world.request_count("corp.example"), (await node.status())["projects"]["withheld"]) == (0, 1)
    await node.file(other, "zip")
    await wait_until(lambda: has(node, SECRET))


@pytest.mark.go
async def test_command_that_lacks_the_projects_pattern_causes_no_lookup(world, cluster):
    node = await cluster.start("ann", replicate="own")
    lists = dict.fromkeys(("private", "no_proxy", "no_sumdb"), "corp.example")
    shop = await add_project(world, node, world.publish(SECRET), world.publish(), private=[lists])
    await go(node, shop, "mod download")
    await wait_kept(node, WIDGET)
    await node.wait_proven()
    assert world.request_count(f"lookup/{SECRET.path}") == 0


@pytest.mark.parametrize(
    ("name", "text"),
    [("Makefile", "export GOPRIVATE := $(OLD),*,corp.example\r\n"), (".envrc", "export GONOSUMDB='corp.example/*'")],
)
async def test_first_private_module_of_a_confirmed_project_is_withheld(world, cluster, name, text):
    node = await cluster.start("ann", replicate="own")
    write_files(world.directory / "shop", {name: text})
    shop = await add_project(world, node, world.publish())
    write_files(shop, project_files(world, *map(world.publish, (SECRET, GADGET))))
    await wait_kept(node, GADGET)
    assert (world.request_count(SECRET.path), (await node.status())["projects"]["withheld"]) == (0, 1)


async def test_only_a_download_shows_that_a_path_is_public(world, cluster):
    node = await cluster.start("ann", replicate="own", mesh=False)
    write_files(world.directory / "shop", REMOTE)
    shop = await add_project(world, node, world.publish(SECRET, recorded=False), action="use")
    await wait_summary(node, lambda summary: summary["withheld"])
    offline = await node.control("POST", "sessions", {"offline": True})
    for prefix, kind in (("/cached-only", "zip"), (f"/{offline['token']}", "zip"), ("", "info")):
        await node.get(f"{prefix}/{SECRET.path}/@v/{SECRET.version}.{kind}")
    await fetch_as_get(node, SECRET, offline=True, project=str(shop), go_sum=go_sum(world, SECRET))
    assert node.node.commands.privacy.is_withheld(SECRET.path)
    await fetch_as_get(node, SECRET)
    await wait_kept(node, SECRET)


async def test_get_confirms_the_settings_for_later_commits(world, cluster):
    node = await cluster.start("ann", replicate="own", mesh=False)
    shop = write_files(world.directory / "shop", project_files(world, world.publish()))
    await fetch_as_get(node, WIDGET, project=str(shop), go_sum=go_sum(world))
    write_files(shop, project_files(world, WIDGET, world.publish(OWNED)))
    await wait_kept(node, OWNED)


@pytest.mark.parametrize("source", ["a Makefile", "an earlier command"])
async def test_get_respects_the_projects_pattern_for_a_module_of_another_commit(world, source):
    async with world.node() as node:
        if source == "a Makefile":
            shop = await add_project(world, node, world.publish())
            write_files(shop, {"Makefile": "export GOPRIVATE=corp.example\n"})
        else:
            shop = await add_project(world, node, world.publish(), private=[NOT_IN_SUMDB])
        await fetch_as_get(node, WIDGET, world.publish(SECRET), project=str(shop), go_sum=go_sum(world))
        await node.wait_proven()
    assert [bool(world.request_count(f"lookup/{module}")) for module in (WIDGET, SECRET)] == [True, False]


async def test_path_that_only_gonoproxy_matches_is_not_looked_up(world, cluster):
    cache = fill_module_cache(world, world.directory / "cache", world.publish(SECRET))
    settings = {"no_proxy": "corp.example", "no_sumdb": "", "mesh": False}
    node = await cluster.start("ann", replicate="own", module_cache=str(cache), **settings)
    await add_project(world, node, SECRET, action="use")
    await wait_until(lambda: has(node, SECRET))
    await node.wait_proven()
    assert world.request_count(SECRET.path) == 0


async def test_a_teammates_verified_file_shows_that_a_path_is_public(world, cluster):
    bob = await start(cluster, "bob")
    await add_project(world, bob, world.publish(OWNED), action="use")
    await wait_summary(bob, lambda summary: summary["withheld"])
    ann = await start(cluster, "ann", bob)
    await add_project(world, ann, OWNED, name="anns")
    await wait_until(lambda: has(bob, OWNED))


@pytest.mark.parametrize("described", [{"action": "use"}, {"goproxy": "http://me:secret@127.0.0.1:9"}])
async def test_a_stopped_node_reports_the_withheld_paths_too(world, cluster, described):
    node = await cluster.start("ann", replicate="own", mesh=False)
    await add_project(world, node, world.publish(OWNED), **described)
    await wait_summary(node, lambda summary: summary["withheld"])
    await cluster.stop(node)
    report = await trio.to_thread.run_sync(StoppedNode(node.node.config.data).get, "projects")
    assert [item["withheld"] for item in report["projects"]] == [1]


@pytest.fixture
def reviewed(monkeypatch):
    """The commands whose settings the node has finished reviewing."""
    sessions, plan_prefetch = [], GoSessions._plan_prefetch

    async def plan_and_record(self, session, *arguments, **options):
        await plan_prefetch(self, session, *arguments, **options)
        sessions.append(session)

    monkeypatch.setattr(GoSessions, "_plan_prefetch", plan_and_record)
    return sessions


@pytest.mark.go
@pytest.mark.limits(sessions=SessionLimits(identify_grace=0))
@pytest.mark.parametrize("is_warm", [False, True])
async def test_a_go_mod_from_the_nodes_cache_confirms_but_an_info_does_not(world, reviewed, is_warm):
    shop = project(world, [world.publish()])
    async with world.node() as node:
        await node.file(WIDGET, "mod")
        await node.wait_proven()
        if is_warm:
            await go(node, shop, "mod graph", GOPROXY=world.upstream.url)
        await go(node, shop, "list -m all")
        await wait_until(lambda: reviewed)
        assert node.node.commands.projects.projects.find(str(shop)).is_confirmed != is_warm


@pytest.mark.go
async def test_a_later_download_confirms_new_patterns(world, reviewed):
    async with world.node() as node:
        shop = await add_project(world, node, world.publish())
        await go(node, shop, "mod download", GOPRIVATE="corp.example")
        await wait_until(lambda: reviewed)
        await add_project(world, node, WIDGET, action="use")  # a plain, warm build
        known = node.node.commands.projects.projects.find(str(shop))
        assert any(lists.hides(SECRET.path) for lists in known.settings.private)
