"""Without an uplink, the guests of `p2pmods share` also get the public modules that the node's peers have."""

import pytest

from p2pmods.features.workshops.limits import ShareLimits
from p2pmods.go.gocmd.guest_line import posix_line
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.proxy.fetch.limits import SearchLimits
from simulations import upstream_faults as faults
from tests.features.workshops.shares import cache, request_paths, shared
from tests.mesh import private_modules
from tests.mesh.link_traffic import record_link_traffic
from tests.mesh.private_modules import LIB
from tests.mesh.public_swarm import replace_public_swarm
from tests.shells import Student
from tests.world import WIDGET, open_cluster, wait_offered, wait_until_connected

NEWER = ModuleVersion(WIDGET.path, "v1.1.0")
UNKNOWN = ModuleVersion("example.org/unknown", "v1.0.0")
LIST = f"{WIDGET.path}/@v/list"
ZIP = FileKey(WIDGET, FileKind.ZIP).url_path

pytestmark = [
    pytest.mark.slow,
    pytest.mark.limits(share=ShareLimits(share_check_interval=0.05), search=SearchLimits(peer_download_wait=0.1)),
]


@pytest.fixture
async def cluster(world):
    async with open_cluster(world) as opened:
        yield opened


@pytest.fixture
def start_beside_peer(world, cluster, monkeypatch):
    """Starts a node whose only peer has cached `modules`."""
    replace_public_swarm(monkeypatch)

    async def start(*modules, is_public=False, **settings):
        swarm = {"swarm": "public"} if is_public else {}
        peer = await cluster.start("peer", **swarm)
        await cache(peer, *modules)
        await peer.wait_proven()
        node = await cluster.start("node", peer, **swarm, **settings)
        await wait_until_connected(node, peer)
        for module in modules:
            await wait_offered(peer, module)
        return node

    return start


@pytest.mark.go
@pytest.mark.posix("uses sh")
@pytest.mark.parametrize("is_public", [False, True])
async def test_student_gets_and_verifies_the_latest_version_of_a_peer(world, start_beside_peer, tmp_path, is_public):
    node = await start_beside_peer(world.publish(), world.publish(NEWER), is_public=is_public)
    world.upstream.fault("", faults.reset())
    student = Student(tmp_path, GOSUMDB=world.log.verifier_key)
    student.env["HTTPS_PROXY"] = world.upstream.url  # A missing record would send `go` to the database.
    async with shared(node) as guest:
        line = posix_line(str(guest.base_url).rstrip("/"))
        await student.run(line, "go mod init m", f"go get {WIDGET.path}")
    assert f"{NEWER.path} {NEWER.version} h1:" in (student.home / "go.sum").read_text()


@pytest.mark.parametrize("first", request_paths(WIDGET), ids=["info", "mod", "zip", "list", "latest", "record"])
async def test_any_request_may_be_the_first(world, start_beside_peer, first):
    node = await start_beside_peer(world.publish(), offline=True)
    async with shared(node) as guest:
        assert (await guest.get(f"cached-only/{first}")).status_code == 404
        assert (await guest.get(first)).status_code == 200


async def test_list_has_the_versions_of_both_machines(world, cluster, start_beside_peer):
    async with world.node() as node:
        await cache(node, world.publish())
    node = await start_beside_peer(world.publish(NEWER), offline=True)
    async with shared(node) as guest:
        assert (await guest.get(LIST)).text == "v1.0.0\nv1.1.0\n"
        assert (await guest.get(f"{WIDGET.path}/@latest")).json()["Version"] == NEWER.version


async def test_tiles_come_from_a_peer_too(world, start_beside_peer):
    world.publish()
    world.log.grow(700)
    node = await start_beside_peer(WIDGET, offline=True)
    async with shared(node) as guest:
        for name in ("tile/8/0/000", "latest"):
            assert (await guest.get(f"sumdb/{world.log.name}/{name}")).content == world.log.respond(name)[1]


async def test_version_that_the_user_has_removed_is_not_taken_from_a_peer(world, start_beside_peer):
    node = await start_beside_peer(world.publish(), world.publish(NEWER), offline=True)
    await cache(node, NEWER)
    await node.control("POST", "rm", {"modules": [str(NEWER)]})
    async with shared(node) as guest:
        assert (await guest.get(LIST)).text == "v1.0.0\n"
        assert (await guest.get(FileKey(NEWER, FileKind.ZIP).url_path)).status_code == 404


async def test_suspected_path_goes_to_the_public_swarm_only_if_it_is_public(world, start_beside_peer, monkeypatch):
    node = await start_beside_peer(world.publish(), is_public=True, offline=True)
    node.node.commands.privacy.suspected.add([WIDGET.path, LIB.path])
    sent = record_link_traffic(monkeypatch)
    async with shared(node) as guest:
        assert (await guest.get(LIST)).text == "v1.0.0\n"
        assert {(await guest.get(name)).status_code for name in request_paths(LIB)} == {404}
    assert WIDGET.path.encode() in sent
    assert LIB.path.encode() not in sent


@pytest.mark.parametrize("is_recorded", [False, True])
async def test_teams_private_module_looks_like_an_unknown_one(world, cluster, monkeypatch, is_recorded):
    unrecorded = world.publish(recorded=False)
    bob = await private_modules.start(cluster, "bob")
    await cache(bob, world.publish(LIB, recorded=is_recorded), unrecorded)
    ann = await private_modules.start(cluster, "ann", bob, offline=True)
    sent = record_link_traffic(monkeypatch)

    async def check(guest):
        names = [name for module in (LIB, unrecorded, UNKNOWN) for name in request_paths(module)]
        responses = [await guest.get(name) for name in names]
        assert len({(got.status_code, got.content, *got.headers.items()) for got in responses}) == 1
        assert responses[0].status_code == 404

    async with shared(ann) as guest:
        await check(guest)
        assert UNKNOWN.path.encode() in sent
        assert LIB.path.encode() not in sent
        assert not ann.node.store.versions(LIB.path)
        assert await private_modules.fetch_statuses(ann) == {200}
        await check(guest)


async def test_guest_causes_no_request_with_credentials(world, start_beside_peer):
    """A query in the URL counts as a credential."""
    node = await start_beside_peer(world.publish(), upstream=f"{world.upstream.url}/own?signature=s3cret")
    async with shared(node) as guest:
        assert {(await guest.get(name)).status_code for name in request_paths(WIDGET)} == {200}
        assert {(await guest.get(name)).status_code for name in request_paths(UNKNOWN)} == {404}
        assert world.request_count("/own/example.org") == 0
        await node.file(UNKNOWN, "mod")
        assert world.request_count("/own/example.org") > 0


async def test_guest_gets_no_zip_from_a_peer_that_an_internal_proxy_blocks(world, start_beside_peer):
    node = await start_beside_peer(world.publish(), is_public=True)
    world.upstream.fault(ZIP, faults.status(403))
    async with shared(node) as guest:
        assert (await guest.get(FileKey(WIDGET, FileKind.MOD).url_path)).status_code == 200
        assert (await guest.get(ZIP)).status_code == 404


@pytest.mark.parametrize(
    "settings",
    [pytest.param({}, marks=pytest.mark.limits(share=ShareLimits(max_guest_requests=0))), {"metered": "true"}],
    ids=["requests", "metered"],
)
async def test_limits_on_downloads_apply_to_peers(world, start_beside_peer, settings):
    node = await start_beside_peer(world.publish(), offline=True, **settings)
    async with shared(node) as guest:
        await guest.get(LIST)
        assert (await guest.get(ZIP)).status_code == 404
        assert (await node.file(WIDGET, "zip")).status_code == 200
