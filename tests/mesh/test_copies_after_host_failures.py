"""However the Git host fails, unsigned copies serve a member like signed ones, unless they differ or are excluded."""

from __future__ import annotations

import json
import time
from typing import NamedTuple

import pytest
import trio

from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.mesh.directory import neighbor_queries
from p2pmods.proxy.fetch.limits import SearchLimits
from p2pmods.sources.upstream.vcs.client import VersionControl
from p2pmods.sources.upstream.vcs.errors import SOURCE, classify_error
from p2pmods.store.trust.evidence import Source, SourceKind
from tests.go_commands import go, project
from tests.mesh.private_modules import INFO, LIB, fetch_statuses, start
from tests.polling import TIMEOUT
from tests.store.module_caches import fill_module_cache

pytestmark = [
    pytest.mark.slow,
    pytest.mark.go,
    pytest.mark.limits(search=SearchLimits(version_list_timeout=TIMEOUT)),
]

HOST = "corp.example"
OLD = "v1.0.0"


class Failure(NamedTuple):
    """What `go` reports about the repository `name`."""

    name: str
    words: str
    denies_access: bool = False

    @property
    def module(self) -> ModuleVersion:
        return ModuleVersion(f"{HOST}/{self.name}", LIB.version)


DELETED_REFS = Failure("deleted-refs", "invalid version: unknown revision x")
FAILURES = [
    DELETED_REFS,
    Failure("down", "ssh: connect to host corp.example port 22: Connection refused"),
    Failure("failing", "fatal: unable to access: The requested URL returned error: 502"),
    Failure("https-404", "fatal: repository 'https://corp.example/lib/' not found"),
    Failure("ssh-404", "ERROR: Repository not found."),
    Failure("unknown-words", "remote: Your visit is over."),
    Failure("https-403", "fatal: unable to access: The requested URL returned error: 403", denies_access=True),
    Failure("https-login", "fatal: Authentication failed for 'https://corp.example/lib/'", denies_access=True),
    Failure("ssh-login", "git@corp.example: Permission denied (publickey).", denies_access=True),
]


@pytest.fixture
def failing(world, monkeypatch):
    """Serve the upstream's files as a Git host, and return the failures that are in effect, by module path."""
    failures = {HOST: DELETED_REFS}

    def check(path):
        if (failure := failures.get(path)) is not None:
            prefix = "" if failure is DELETED_REFS else "git ls-remote -q origin in /work: exit status 128:\n\t"
            raise classify_error(prefix + failure.words, "/work")

    async def fetch_file(_vcs, key, sink):
        check(key.module.path)
        sink.write(INFO if key.url_path.endswith(f"{LIB.version}.info") else world.upstream.files[f"/{key.url_path}"])
        return Source(SourceKind.VCS, SOURCE, time.time())

    async def versions(_vcs, path):
        if path != DELETED_REFS.module.path:
            check(path)
        return f"{OLD}\n".encode()

    async def query(_vcs, path, _query):
        check(path)
        return INFO

    for method in (fetch_file, versions, query):
        monkeypatch.setattr(VersionControl, method.__name__, method)
    monkeypatch.setattr(neighbor_queries, "EXTRA_MANIFESTS_TIMEOUT", TIMEOUT)
    monkeypatch.setattr(neighbor_queries, "TEAM_QUERY_TIMEOUT", TIMEOUT)
    return failures


async def start_holder(world, cluster, name, *others, is_signed=False):
    """Start a member with its own variant of each module, which either its node or its `go` has fetched."""
    cache = world.directory / f"cache-{name}"
    modules = [world.publish(failure.module, f"package {name}\n".encode(), recorded=False) for failure in FAILURES]
    if is_signed:
        holder = await start(cluster, name, *others, no_proxy=HOST)
        for module in modules:
            assert await fetch_statuses(holder, module) == {200}
        return holder
    for module in modules:
        fill_module_cache(world, cache, module)
    for file in cache.rglob("*.info"):
        file.write_bytes(INFO)
    return await start(cluster, name, *others, module_cache=str(cache), offline=True)


async def check_queries(bob, failure, copies, had_access):
    path = failure.module.path
    has_expired = had_access and failure.denies_access
    is_answered = not has_expired and failure is not DELETED_REFS and copies != "signers"
    listing = await bob.get(f"/{path}/@v/list")
    assert (LIB.version in listing.text.splitlines()) == is_answered, failure
    assert ("login no longer works" in listing.text) == has_expired, failure
    if is_answered:
        assert failure.words in bob.node.fetcher._failures.old_answers[f"{path}/@v/list"]["reason"]
    branch = await bob.get(f"/{path}/@v/main.info")
    is_usable = branch.is_success and (await bob.file(failure.module, "mod")).is_success
    assert is_usable == (is_answered and had_access), failure  # Only the host knows where a branch is.
    assert branch.is_success or failure.words in branch.text


async def check_upgrade(world, bob, failure, copies, had_access):
    directory = project(world, [ModuleVersion(failure.module.path, OLD)], failure.name)
    await go(bob, directory, "get -u .", check=False, GOPRIVATE=HOST, GONOPROXY="none")
    is_refused = had_access and failure.denies_access
    is_upgraded = LIB.version in (directory / "go.mod").read_text()
    assert is_upgraded == (copies in ("signed", "unsigned") and not is_refused), failure


async def check_exact_version(world, bob, failure, copies):
    response = await bob.file(failure.module, "zip")
    if copies in ("signed", "unsigned"):
        assert response.content == world.zips[failure.module]
        assert (await bob.file(failure.module, "info")).json()["Time"] == json.loads(INFO)["Time"]
    else:
        assert response.is_error
        assert copies in response.text
        assert failure.words in response.text


@pytest.mark.parametrize(
    ("copies", "had_access"),
    [("signed", True), ("unsigned", True), ("unsigned", False), ("differ", False), ("signers", False)],
)
async def test_each_request_follows_the_table_of_old_answers(world, cluster, failing, copies, had_access):
    holders = [await start_holder(world, cluster, "ann", is_signed=copies == "signed")]
    if copies == "differ":
        holders.append(await start_holder(world, cluster, "cid", *holders))
    cache = world.directory / "cache-bob"
    for failure in FAILURES:
        fill_module_cache(world, cache, world.publish(ModuleVersion(failure.module.path, OLD), recorded=False))
    settings = {"signers": [holders[0].node_id]} if copies == "signers" else {}
    bob = await start(cluster, "bob", *holders, no_proxy=HOST, module_cache=str(cache), **settings)

    async def check(failure):
        if had_access:
            assert (await bob.get(f"/{failure.module.path}/@v/main.info")).is_success
        failing[failure.module.path] = failure
        await check_queries(bob, failure, copies, had_access)
        if failure.name in ("https-404", "ssh-login"):  # `go` is costly, and only combines the other requests.
            await check_upgrade(world, bob, failure, copies, had_access)
        await check_exact_version(world, bob, failure, copies)

    async with trio.open_nursery() as nursery:
        for failure in set(FAILURES) - {DELETED_REFS}:
            nursery.start_soon(check, failure)
    await check(DELETED_REFS)  # It comes last, because its version list counts as access to the host.
