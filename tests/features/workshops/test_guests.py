"""The guests of `p2pmods share` use the ordinary proxy, without the rights of the node's user."""

import random
import ssl
import sys
from contextlib import AsyncExitStack

import pytest
import trio
import trustme

from p2pmods.base.errors import UserError
from p2pmods.config.values.values import DiskLimit
from p2pmods.features.workshops import listener as share
from p2pmods.features.workshops.limits import ShareLimits
from p2pmods.go.gocmd.guest_line import posix_line
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.sumdb.records import lookup_path
from p2pmods.mesh.discovery.interfaces import InterfaceKind
from p2pmods.store.evictable import evictable_zips
from simulations import upstream_faults as faults
from simulations.fake_upstream import FakeUpstream
from simulations.forkable_log import ForkableLog
from tests.features.buckets import nodes as bucket_nodes
from tests.features.workshops.shares import cache, request_paths, shared
from tests.go.sumdb.reference import BuildFails, GoClient
from tests.mesh.samples import interface
from tests.polling import wait_until
from tests.proxy.fetch.malware import MALWARE, let_a_day_pass
from tests.shells import Student
from tests.world import WIDGET, noise, quick_zip, zip_h1

TEAM = {"swarm": f"room:{bytes(32).hex()}"}  # Only a team's node uses an upstream on loopback for others.
NEWER = ModuleVersion(WIDGET.path, "v1.1.0")
OTHER = ModuleVersion("example.org/acme/other", "v1.0.0")
LIST = f"{WIDGET.path}/@v/list"
QUICK = {"share_check_interval": 0.05}

pytestmark = pytest.mark.limits(share=ShareLimits(**QUICK))


def url_of(module, kind="zip"):
    return FileKey(module, FileKind(kind)).url_path


async def report(node):
    return await node.control("POST", "share", {})


async def wait_for(node, key, value):
    async def has_value():
        return (await report(node))[key] == value

    await wait_until(has_value)


async def test_room_downloads_the_newest_version_once(world):
    world.publish()
    async with world.node(**TEAM) as node, shared(node) as guest:
        await cache(node, WIDGET)
        world.publish(NEWER, noise(200_000))

        async def student():
            assert (await guest.get(LIST)).text == "v1.0.0\nv1.1.0\n"
            assert (await guest.get(url_of(NEWER))).content == world.zips[NEWER]

        async with trio.open_nursery() as nursery:
            for _ in range(60):
                nursery.start_soon(student)
        assert world.request_count(url_of(NEWER)) == 1
        totals, size = await report(node), len(world.zips[NEWER])
        assert totals["clients"][0]["bytes"] == 60 * size
        assert size < totals["downloaded"] < 1.2 * size


@pytest.mark.parametrize("is_offline", [False, True])
async def test_private_and_unrecorded_modules_look_like_unknown_ones(world, is_offline):
    private = world.publish(ModuleVersion("git.corp.example/secret", "v1.0.0"))
    unrecorded = world.publish(OTHER, recorded=False)
    async with world.node() as node:
        await cache(node, private, unrecorded)
    world.upstream.log.clear()
    async with world.node(private="git.corp.example", offline=is_offline, **TEAM) as node, shared(node) as guest:
        names = [name for module in (private, unrecorded, WIDGET) for name in request_paths(module)]
        responses = [await guest.get(prefix + name) for name in names for prefix in ("", "cached-only/")]
        assert len({(got.status_code, got.content, *got.headers.items()) for got in responses}) == 1
        assert responses[0].status_code == 404
        assert world.request_count("corp") == 0


@pytest.mark.parametrize("case", ["offline", "metered", "internal", "credentials", "direct"])
async def test_restricted_node_serves_only_what_it_has(world, case):
    world.publish()
    world.publish(OTHER)
    async with world.node() as node:
        await cache(node, WIDGET)
    settings, reason = {
        "offline": ({"offline": True, **TEAM}, "the node is in offline mode"),
        "metered": ({"metered": "true", **TEAM}, "the connection is metered"),
        "internal": ({}, "the upstream is internal or needs your credentials"),
        "credentials": (
            {"upstream": world.upstream.url.replace("http://", "https://ada:secret@"), **TEAM},
            "the upstream is internal or needs your credentials",
        ),
        "direct": ({"upstream": "direct", **TEAM}, "the node has no upstream proxy"),
    }[case]
    connections = world.upstream.connections
    async with world.node(**settings) as node, shared(node) as guest:
        assert {(await guest.get(name)).status_code for name in request_paths(OTHER)} == {404}
        assert {(await guest.get(name)).status_code for name in request_paths(WIDGET)} == {200}
        await wait_for(node, "cached_only", reason)
        assert world.upstream.connections == connections


@pytest.mark.limits(share=ShareLimits(share_silence_timeout=1, **QUICK))
@pytest.mark.parametrize(
    "fault", [faults.hang(), faults.reset(), faults.login_page()], ids=["hang", "reset", "portal"]
)
async def test_share_follows_the_uplink(world, fault):
    world.publish()
    world.publish(NEWER)
    async with world.node(**TEAM) as node, shared(node) as guest:
        await cache(node, WIDGET)
        await node.file(NEWER, "mod")
        world.upstream.fault("", fault)
        assert (await guest.get(LIST)).text == "v1.0.0\n"  # The newer version has no zip.
        assert (await guest.get(f"{WIDGET.path}/cmd/@v/list")).status_code == 404
        await wait_for(node, "cached_only", "the upstream is unreachable")
        world.upstream.clear_faults()
        await wait_for(node, "cached_only", None)
        assert (await guest.get(url_of(NEWER))).status_code == 200


async def test_cached_list_omits_what_an_unlisted_version_retracts(world):
    newest = world.publish(
        ModuleVersion(WIDGET.path, "v1.2.0"), mod=f"module {WIDGET.path}\nretract v1.1.0\n".encode()
    )
    async with world.node() as node, shared(node) as guest:
        await node.file(newest, "mod")
        await cache(node, world.publish(), world.publish(NEWER))
        await node.wait_proven()
        assert (await guest.get(LIST)).text == "v1.0.0\n"


@pytest.mark.parametrize(
    "settings",
    [
        pytest.param({}, marks=pytest.mark.limits(share=ShareLimits(max_guest_bytes=800_000))),
        pytest.param({}, marks=pytest.mark.limits(share=ShareLimits(max_guest_requests=20))),
        {"disk_limit": DiskLimit(1_000_000, None)},
    ],
    ids=["bytes", "requests", "disk"],
)
async def test_downloads_stop_at_the_limit(world, settings):
    modules = [world.publish(ModuleVersion(f"example.org/m{n}", "v1.0.0"), noise(200_000)) for n in range(20)]
    async with world.node(**TEAM, **settings) as node, shared(node) as guest:
        statuses = [(await guest.get(url_of(module))).status_code for module in modules]
        assert statuses == sorted(statuses)
        assert 0 < statuses.count(200) <= 10
        assert (await guest.get(url_of(modules[0]))).status_code == 200
        assert (await node.file(modules[-1], "zip")).status_code == 200


async def test_guests_leave_no_trace_in_the_users_status(world):
    world.publish()
    malware = world.publish(OTHER)
    world.upstream.fault(url_of(malware), MALWARE)
    async with world.node(**TEAM) as node, shared(node) as guest:
        before = await node.status()
        for name in [*request_paths(WIDGET) * 2, *request_paths(NEWER), url_of(malware)]:
            await guest.get(name)
        after = await node.status()
        for key in ("failures", "alarms", "today", "saved_today"):
            assert after[key] == before[key]


async def test_stalled_guests_do_not_block_the_users_downloads(world):
    modules = [world.publish(ModuleVersion(f"example.org/m{n}", "v1.0.0")) for n in range(20)]
    world.publish()
    for module in modules:
        world.upstream.fault(url_of(module), faults.hang())
    async with world.node(**TEAM) as node, shared(node) as guest, trio.open_nursery() as nursery:
        for module in modules:
            nursery.start_soon(guest.get, url_of(module))
        await wait_until(lambda: world.request_count("lookup/") >= len(modules) and world.request_count(".zip") >= 8)
        assert (await node.file(WIDGET, "zip")).status_code == 200
        nursery.cancel_scope.cancel()


async def test_guest_gets_no_zip_that_an_internal_proxy_blocks(world):
    async with world.node() as node, shared(node) as guest:
        await cache(node, world.publish())
        let_a_day_pass(node)
        world.upstream.fault(url_of(WIDGET), faults.status(403))
        assert (await guest.get(url_of(WIDGET))).status_code == 404


async def test_upstream_that_refuses_everything_is_reported(world):
    world.upstream.fault("", faults.status(403))
    async with world.node(**TEAM) as node, shared(node):
        await wait_for(node, "cached_only", "the upstream responds with status 403")


async def test_guests_download_is_not_the_users_until_the_user_requests_it(world):
    async with world.node(**TEAM) as node, shared(node) as guest:
        await cache(node, world.publish())
        for name in request_paths(world.publish(NEWER)):
            assert (await guest.get(name)).status_code == 200
    async with world.node(offline=True) as node, shared(node) as guest:
        assert (await guest.get(url_of(NEWER))).status_code == 200
        assert (await guest.get(LIST)).text == (await node.get(f"/{LIST}")).text == "v1.0.0\n"
        assert min(evictable_zips(node.node.store), key=lambda entry: entry.last_used).key.module == NEWER
        await cache(node, NEWER)
        assert (await guest.get(LIST)).text == "v1.0.0\nv1.1.0\n"


async def test_guest_causes_no_lookup_of_a_cached_private_version(world):
    async with world.node(sumdb="off") as node:
        await cache(node, world.publish(recorded=False))
    world.upstream.fault(WIDGET.path, faults.status(404))
    async with world.node(**TEAM) as node, shared(node) as guest:
        for _ in range(5):
            assert (await guest.get(LIST)).status_code == 404
        assert world.request_count("lookup/") <= 1  # The node itself tries to verify the files once.


async def test_missing_modules_are_listed_without_probes_or_shell_syntax(world):
    mod = f"module {WIDGET.path}\n".encode()
    data = quick_zip(WIDGET, {"go.mod": mod, "cmd/tool/main.go": b"package main\n"})
    world.upstream.add(WIDGET, data)
    world.log.add(WIDGET, zip_h1(WIDGET, data), hash_go_mod(mod))
    world.publish(OTHER)
    async with world.node(private="git.corp.example") as node, shared(node) as guest:
        await cache(node, WIDGET)
        for path in (f"{WIDGET.path}/cmd/tool", f"{WIDGET.path}/nested", "git.corp.example/secret"):
            prefix = path
            while prefix:
                await guest.get(f"{prefix}/@v/list")
                prefix = prefix.rpartition("/")[0]
        for query in ("$(reboot)", "a%20&%20b", "%1b[2J", "x" * 200):
            await guest.get(f"{OTHER.path}/@v/{query}.info")
        await guest.get(url_of(OTHER))
        await wait_for(node, "missing", [f"{WIDGET.path}/nested@latest", str(OTHER)])
        await cache(node, OTHER)
        await guest.get(url_of(OTHER))
        await wait_for(node, "missing", [f"{WIDGET.path}/nested@latest"])


async def test_requirement_of_a_public_module_can_be_listed_without_an_uplink(world):
    world.publish(mod=f"module {WIDGET.path}\nrequire {OTHER.path} {OTHER.version}\n".encode())
    async with world.node() as node, shared(node) as guest:
        await cache(node, WIDGET)
        assert (await guest.get(url_of(OTHER, "info"))).status_code == 404
        await guest.get(url_of(WIDGET, "mod"))
        assert (await guest.get(url_of(OTHER, "info"))).json()["Version"] == OTHER.version
        assert (await guest.get(url_of(OTHER, "mod"))).status_code == 404


async def test_go_is_sent_to_the_checksum_database_for_what_the_share_lacks(world):
    async with world.node(offline=True) as node, shared(node) as guest:
        guest.headers["User-Agent"] = "Go-http-client/1.1"
        assert (await guest.get("sumdb/sum.example.org/supported")).status_code == 200
        assert (await guest.get("sumdb/other.example/latest")).status_code == 404
        for endpoint in ("lookup/example.org/!acme@v2.0.0+incompatible", "tile/8/0/x001/002.p/3"):
            response = await guest.get(f"sumdb/sum.example.org/{endpoint}")
            assert response.headers["location"] == f"https://sum.example.org/{endpoint}"


@pytest.mark.go
@pytest.mark.skipif(sys.platform != "linux", reason="needs SSL_CERT_FILE")
async def test_student_with_internet_verifies_what_an_offline_share_lacks(world, tmp_path):
    authority, tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))

    def respond(path):
        return world.log.respond(path.removeprefix("/sumdb/"))

    async with FakeUpstream(sumdb=respond, tls=tls).running() as database:
        world.log = ForkableLog(f"127.0.0.1:{database.port}/sumdb", "tests")
        world.publish()
        student = Student(tmp_path, GOPROXY=world.upstream.url, GOSUMDB=world.log.verifier_key)
        student.env["SSL_CERT_FILE"] = str(tmp_path / "ca.pem")
        async with world.node(offline=True) as node, shared(node) as guest:
            await student.run(posix_line(str(guest.base_url).rstrip("/")), f"go mod download {WIDGET}")
        assert f"/sumdb/lookup/{WIDGET}" in database.requests
        assert world.request_count("/sumdb/") == 0


async def test_web_page_cannot_start_a_download(world):
    world.publish()
    async with world.node(**TEAM) as node, shared(node) as guest:
        assert (await guest.get(url_of(WIDGET), headers={"Origin": "http://evil.example"})).status_code == 403


@pytest.mark.skipif(sys.platform == "darwin", reason="uses a second loopback address")
async def test_share_follows_a_change_of_address(world, monkeypatch):
    monkeypatch.setattr(share, "_lan_addresses", lambda: ["127.0.0.1"])
    async with world.node() as node:
        [old] = (await node.control("POST", "share", {"open": True}))["urls"]
        monkeypatch.setattr(share, "_lan_addresses", lambda: ["127.0.0.77"])
        new = old.replace("127.0.0.1", "127.0.0.77")
        await wait_for(node, "urls", [new])
        assert (await node.http.get(new)).status_code == 200


def test_share_uses_ipv6_on_a_network_without_ipv4(monkeypatch):
    def connect(*addresses):
        monkeypatch.setattr(share, "read_interfaces", lambda: [interface("wlan0", InterfaceKind.WIFI, *addresses)])

    connect("192.0.0.2/32", "2001:db8::5/64", "fe80::5/64")
    assert share._lan_addresses() == ["2001:db8::5"]
    connect("192.0.0.2/32", "fe80::5/64")
    with pytest.raises(UserError, match="not connected to a LAN"):
        share._lan_addresses()


async def download_with_go_alone(world, go, module):
    """Write the files that `go mod download` leaves in GOMODCACHE and GOPATH."""
    go.restart()
    await go.lookup(lookup_path(module))
    files = {f"gopath/pkg/sumdb/{world.log.name}/latest": go.latest}
    files |= {f"mod/cache/download/sumdb/{world.log.name}/{name}": data for name, data in go.cache.items()}
    for kind in FileKind:
        files[f"mod/cache/download/{url_of(module, kind)}"] = world.upstream.files[f"/{url_of(module, kind)}"]
    for name, data in files.items():
        (world.directory / name).parent.mkdir(parents=True, exist_ok=True)
        (world.directory / name).write_bytes(data)


@pytest.mark.parametrize("seed", range(12))
async def test_whatever_go_alone_has_verified_is_served_without_an_uplink(world, seed):
    """The instructor uses `go` alone and the node in any order, and finishes with `get`."""
    rng = random.Random(seed)
    settings = {"module_cache": str(world.directory / "mod")}

    async def database(path):
        return world.log.respond(path)[1]

    instructor, used, unused = GoClient(world.log.verifier_key, database), [], []
    async with AsyncExitStack() as running:
        node = None
        for step in range(8):
            unused += [world.publish(ModuleVersion(f"example.org/m{step}{name}", "v1.0.0")) for name in "ab"]
            world.log.grow(rng.choice([0, 3, 200, 700]))
            used.append(module := unused.pop(rng.randrange(len(unused))))
            if step == 7 or rng.random() < 0.25:
                node = node or await running.enter_async_context(world.node(**settings))
                await cache(node, module)
                await node.control("POST", "prove", {"modules": [str(module)]})
                if rng.random() < 0.5:
                    node = await running.aclose()
                continue
            await download_with_go_alone(world, instructor, module)

    async with world.node(offline=True, **settings) as node, shared(node) as guest:

        async def from_share(path):
            response = await guest.get(f"sumdb/{world.log.name}/{path}")
            if response.status_code != 200:
                raise BuildFails(path)
            return response.content

        for _ in range(2):
            student = GoClient(world.log.verifier_key, from_share)
            for module in rng.sample(used, len(used)):
                student.restart()
                assert (await guest.get(f"{module.path}/@v/list")).text == "v1.0.0\n"
                assert (await guest.get(url_of(module))).content == world.zips[module]
                assert await student.lookup(lookup_path(module))


@pytest.mark.slow
@pytest.mark.limits(bucket_uploads=bucket_nodes.QUICK)
async def test_guests_download_is_not_uploaded_to_the_bucket(world):
    bucket = world.directory / "bucket"
    async with world.node(**TEAM) as node, shared(node) as guest:
        for name in request_paths(world.publish(OTHER)):
            assert (await guest.get(name)).status_code == 200
        await cache(node, world.publish())
    async with bucket_nodes.writer(world, bucket.as_uri(), "node") as node:
        await bucket_nodes.wait_uploaded(node, WIDGET)
    assert not (bucket / url_of(OTHER)).exists()


async def test_guest_cannot_read_a_local_directory_in_goproxy(world):
    world.upstream.remove(world.publish())
    directory = world.directory / "proxy"
    (directory / url_of(WIDGET)).parent.mkdir(parents=True)
    (directory / url_of(WIDGET)).write_bytes(world.zips[WIDGET])
    async with (
        world.node(upstream=f"{world.upstream.url},{directory.as_uri()}", **TEAM) as node,
        shared(node) as guest,
    ):
        assert (await guest.get(url_of(WIDGET))).status_code == 404
        assert (await node.file(WIDGET, "zip")).status_code == 200


def test_default_limit_is_the_documented_one():
    assert ShareLimits().max_guest_bytes == 4 * 1024**3
