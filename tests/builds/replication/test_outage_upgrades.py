"""During an outage, `go get -u` makes no upgrade that `go` alone would not make with a healthy proxy."""

from __future__ import annotations

import random

import pytest

from p2pmods.go.gomod.info import Info, format_info, synthesize_info
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.semver import is_pseudo_version
from p2pmods.store.trust.evidence import Source, SourceKind
from p2pmods.store.trust.file_verification import admit, check_info
from simulations import upstream_faults
from simulations.virtual.git_repos import GitHost
from tests.builds.projects.samples import add_project, project_files
from tests.builds.replication.releases import WITH_GIT
from tests.builds.replication.replicas import has, start, wait_kept
from tests.go_commands import go, project
from tests.polling import wait_until
from tests.scripts import require_git
from tests.world import WIDGET

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("the tests run Git with a Unix PATH")]


def publish(world, path, version, month=1):
    module = world.publish(ModuleVersion(path, version))
    info = synthesize_info(module) if is_pseudo_version(version) else Info(version, f"2024-{month:02}-01T00:00:00Z")
    world.upstream.files[f"/{FileKey(module, FileKind.INFO).url_path}"] = format_info(info)
    return module


def publish_libraries(world, chance):
    """Return each library's required version and its latest release. Every kind of requirement occurs."""
    kinds = ["tag", "older commit", "hotfix"]
    latest = {}
    for number, kind in enumerate(kinds + chance.choices(kinds, k=3)):
        path = f"example.org/lib{number}"
        released = chance.randint(3, 10)
        month = chance.randint(released, 12) if kind == "hotfix" else chance.randint(1, released - 1)
        commit = f"{chance.choice(['v0.0.0-', 'v1.0.1-0.'])}2024{month:02}02030405-abcdefabcdef"
        current = publish(world, path, "v1.0.0" if kind == "tag" else commit)
        latest[current] = publish(world, path, chance.choice(["v1.0.2", "v1.1.0", "v1.2.0-rc.1"]), released)
    return latest


async def upgrade(world, node, modules, name, flag, **environ):
    """Upgrade a new project that requires `modules`, and return the selected version of each path."""
    directory = project(world, modules, name)
    await go(node, directory, f"get {flag} ./...", **environ)
    listed = await go(node, directory, "list -m all", **environ)
    return dict(line.split() for line in listed.stdout.decode().splitlines()[1:])


async def download(node, modules):
    for module in modules:
        for kind in ("mod", "zip"):
            assert (await node.file(module, kind)).status_code == 200
    await node.wait_proven()
    await wait_until(lambda: all(has(node, module) for module in modules))


@pytest.mark.parametrize("route", ["node", "node behind a server", "directory"])
@pytest.mark.parametrize("seed", range(4))
async def test_a_release_of_unknown_time_replaces_only_a_tag(world, cluster, seed, route):
    chance = random.Random(seed)
    latest = publish_libraries(world, chance)
    flag = "-u=patch" if seed % 4 == 3 else "-u"
    node = await cluster.start("ann", mesh=False)
    alone = await upgrade(world, node, latest, "alone", flag, GOPROXY=world.upstream.url)
    dated = chance.sample(list(latest)[3:], 2)
    modules = [*latest, *latest.values()]
    for module in set(modules).difference(map(latest.get, dated)):
        del world.upstream.files[f"/{FileKey(module, FileKind.INFO).url_path}"]
    await download(node, modules)
    for current in dated:
        await node.file(latest[current], "info")
        await wait_kept(node, latest[current])
    world.upstream.fault("/@", upstream_faults.status(503))
    environ = {}
    if route == "directory":
        await cluster.stop(node)
        environ = {"GOPROXY": node.node.store.modules.as_uri(), "GOSUMDB": "off"}
    elif route == "node behind a server":
        node = await cluster.start("bob", mesh=False, upstream=node.node.url)
    kept = {item.path: item.version for item in latest if is_pseudo_version(item.version) and item not in dated}
    assert await upgrade(world, node, latest, "outage", flag, **environ) == alone | kept


@pytest.mark.parametrize("seed", range(4))
async def test_prefetched_releases_give_the_upgrades_of_go_alone(world, cluster, seed):
    require_git()
    latest = publish_libraries(world, random.Random(seed))
    host = GitHost(world.directory / "git")
    host.commit("shop", project_files(world, *latest.values()), "v1.0.0")
    host.commit("shop", project_files(world, *latest), "v1.1.0")
    node = await cluster.start("ann", mesh=False, replicate="own", environ=WITH_GIT)
    alone = await upgrade(world, node, latest, "alone", "-u", GOPROXY=world.upstream.url)
    _, older, hotfix, *_ = latest
    assert (alone[older.path], alone[hotfix.path]) == (latest[older].version, hotfix.version)
    await node.control("POST", "projects", {"action": "add", "project": str(world.directory / "git/shop")})
    for module in (*latest, *latest.values()):
        await wait_kept(node, module)
    world.upstream.fault("/@", upstream_faults.status(503))
    assert await upgrade(world, node, latest, "outage", "-u") == alone


async def test_a_private_release_from_a_corporate_proxy_is_prefetched_with_its_time(world, cluster):
    module = world.publish(ModuleVersion("corp.example/lib", "v1.0.0"), recorded=False)
    node = await cluster.start("ann", mesh=False, replicate="own", no_proxy="", no_sumdb="corp.example")
    await add_project(world, node, module)
    await wait_kept(node, module)


async def test_a_copy_gets_its_time_once_a_teammate_has_it(world, cluster):
    ann = await start(cluster, "ann")
    bob = await start(cluster, "bob", ann)
    name = f"/{FileKey(world.publish(), FileKind.INFO).url_path}"
    real = world.upstream.files.pop(name)
    await add_project(world, ann, WIDGET)
    await wait_until(lambda: has(bob, WIDGET))
    assert not has(bob, WIDGET, "info")
    checked = check_info(FileKey(WIDGET, FileKind.INFO), real)
    ann.node.store.commit(admit(checked, Source(SourceKind.UPSTREAM, "proxy", 0), []), real)
    await wait_kept(bob, WIDGET)
