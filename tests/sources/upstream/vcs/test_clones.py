"""Lasting clones save downloads, give nobody more access, and survive whatever happens to them."""

from __future__ import annotations

import json
import os
import shutil
from contextlib import suppress
from io import BytesIO
from random import Random
from typing import TYPE_CHECKING
from zipfile import ZipFile

import psutil
import pytest
import trio

from p2pmods.base.concurrency.subprocesses import run_bounded
from p2pmods.base.errors import NotFound, Refused, SourceError
from p2pmods.go.gomod.module import FileKind, ModuleVersion
from p2pmods.sources.upstream.errors import UpstreamUnavailable
from p2pmods.sources.upstream.vcs import clones
from p2pmods.sources.upstream.vcs.checkouts import EXCESS_IDLE_TIMEOUT, Checkouts
from p2pmods.sources.upstream.vcs.env import read_go_settings
from p2pmods.sources.upstream.vcs.errors import InternalHostGuard
from p2pmods.store.datadir.fs import remove_tree
from simulations.virtual.git_repos import git
from tests.polling import wait_until
from tests.seeds import seeds
from tests.sources.upstream.vcs.clients import command, fetch, make_vcs, posix, with_git
from tests.sources.upstream.vcs.failing_hosts import ssh_that_says
from tests.sources.upstream.vcs.metered_host import LIB, MODULES, MeteredHost, go

if TYPE_CHECKING:
    from pathlib import Path

    from trio.testing import MockClock

    from p2pmods.sources.upstream.vcs.client import VersionControl
    from tests.world import World

V1 = ModuleVersion(LIB, "v1.0.0")


@pytest.fixture
def host(tmp_path: Path) -> MeteredHost:
    return MeteredHost(tmp_path / "host")


@pytest.fixture(params=["script", "no script"])
def _either_guard(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run the test with the Git script, and without it as on Windows."""
    if request.param == "no script":
        monkeypatch.setattr("p2pmods.sources.upstream.vcs.client.wrap_git", lambda *_, **__: {})


def nodes_clone(host: MeteredHost) -> Path:
    (clone,) = host.root.parent.glob("clones/*/*/")
    return clone


async def resolve(vcs: VersionControl, query: str) -> str:
    return str(json.loads(await vcs.query(LIB, query))["Version"])


@with_git
async def test_a_command_lists_the_refs_once_and_fetches_nothing_for_its_lists(host: MeteredHost) -> None:
    vcs = make_vcs(host)
    await go(host.machine("twin"), "list", "-m", "-versions", "-retracted", *MODULES)
    alone = host.take_sent()
    with command(host.machine("ada")):
        async with trio.open_nursery() as nursery:
            for path in MODULES:
                nursery.start_soon(vcs.versions, path)
    assert host.take_sent() == alone


@with_git
@pytest.mark.parametrize("seed", seeds(1))
async def test_the_history_is_sent_only_once(host: MeteredHost, seed: int) -> None:
    rng, vcs, ada = Random(seed), make_vcs(host), host.machine("ada")
    host.commit(LIB, {"large": rng.randbytes(200_000).hex()})
    host.commit(LIB, {"large": ""}, "v1.0.1")
    for minor in range(1, 9):
        tags = [f"v1.{minor}.0"] if rng.random() < 0.5 else []
        await trio.run_process(  # Git offers its commits in the order of their dates.
            ["git", "-c", "user.name=A", "-c", "user.email=a@example.com", "commit", "--allow-empty", "-qm", "later"],
            cwd=host.repository,
            env={**ada, "GIT_COMMITTER_DATE": f"209{minor}-01-01T00:00:00Z"},
        )
        for tag in tags:
            git(host.repository, "tag", tag)
        if not tags or rng.random() < 0.5:
            with command(ada):
                await resolve(vcs, tags[0] if tags else "main")
    assert len(host.take_sent()) < 400_000


async def clone_state(clone: Path) -> bytes:
    """Return the commits, branches and tags of a clone. They decide which pseudo-versions `go` chooses."""
    script = "git rev-list --all | sort; git for-each-ref refs/heads refs/tags"
    return (await trio.run_process(["sh", "-c", script], cwd=clone, capture_stdout=True)).stdout


@with_git
@pytest.mark.parametrize("seed", seeds(1))
async def test_fetches_leave_the_same_clone_as_go_alone_for_fewer_bytes(host: MeteredHost, seed: int) -> None:
    rng, vcs, ada, twin = Random(seed), make_vcs(host), host.machine("ada"), host.machine("twin")
    saved = 0
    for minor in range(1, 7):
        host.commit(LIB, {"n": str(minor)})
        tags = {f"v1.{minor}.0": "HEAD", f"api/v1.{minor}.0": "HEAD", f"v1.{minor - 1}.1": "HEAD~"}
        chosen = rng.sample(list(tags), rng.randint(0, 3))
        for tag in chosen:
            git(host.repository, "tag", *rng.choice([(), ("-m", "note")]), tag, tags[tag])
        query = rng.choice([*chosen, "latest", "main"])
        expected = await go(twin, "list", "-m", f"{LIB}@{query}")
        saved += len(host.take_sent())
        with command(ada):
            assert await resolve(vcs, query) == expected.split()[1]
        saved -= len(host.take_sent())
        (twins_clone,) = host.root.parent.glob("twin/_mod/cache/vcs/*/")
        assert await clone_state(nodes_clone(host)) == await clone_state(twins_clone)
    assert saved > 0


@with_git
async def test_an_interrupted_fetch_is_completed(host: MeteredHost) -> None:
    ada = host.machine("ada")
    with command(ada):
        await resolve(make_vcs(host), V1.version)
    host.commit(LIB, {"n": "1"})
    host.commit(LIB, {"n": "2"}, "v1.1.0")
    clone = trio.Path(nodes_clone(host))
    commit = await trio.run_process(["git", "cat-file", "commit", "HEAD"], cwd=host.repository, capture_stdout=True)
    await trio.run_process(["git", "hash-object", "-t", "commit", "-w", "--stdin"], cwd=clone, stdin=commit.stdout)
    with command(ada):
        assert await resolve(make_vcs(host), "v1.1.0") == "v1.1.0"
    await trio.run_process(["git", "fsck", "--no-dangling"], cwd=clone)


@with_git
async def test_the_probes_for_a_package_share_their_work(host: MeteredHost) -> None:
    reads: list[object] = []
    vcs = make_vcs(host, settings=lambda environ: reads.append(environ) or read_go_settings(environ))

    async def probe(path: str) -> None:
        with pytest.raises(NotFound):
            await vcs.versions(path)

    with command(host.machine("ada")):
        async with trio.open_nursery() as nursery:
            for depth in range(1, 5):
                nursery.start_soon(probe, LIB + "/p" * depth)
    assert host.take_sent().count(b"packfile") == 1
    assert len(reads) == 1


@with_git
@pytest.mark.parametrize("line", ["--upload-pack=x\trefs/tags/a", "COMMIT\trefs/tags/*", "COMMIT\trefs/tags/a:b"])
async def test_an_invalid_ref_from_the_host_does_not_reach_a_command_line(host: MeteredHost, line: str) -> None:
    line = line.replace("COMMIT", (host.repository / ".git/refs/tags/v1.0.0").read_text().strip())
    (host.root / "git").write_text(
        f'#!/bin/sh\necho "$*" >>"$SENT.log"\n[ "$1" = ls-remote ] && echo "{line}"\nexec {shutil.which("git")} "$@"'
    )
    (host.root / "git").chmod(0o700)
    with command(host.machine("ada", PATH=f"{host.root}:{os.environ['PATH']}")):
        assert await resolve(make_vcs(host), "v1.0.0") == "v1.0.0"
    assert line.split()[1] + " " not in (host.root / "sent.log").read_text().replace("\n", " ")


async def test_a_command_with_many_modules_keeps_its_checkouts_briefly(tmp_path: Path, mock_clock: MockClock) -> None:
    checkouts = Checkouts(tmp_path, idle_timeout=60, max_idle=1)
    directories = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(checkouts.wait_for_expiry)
        for path in MODULES:
            mock_clock.jump(1)
            async with checkouts.use(path) as checkout:
                directories.append(checkout.directory)
        assert all(directory.exists() for directory in directories)
        mock_clock.jump(EXCESS_IDLE_TIMEOUT)
    await checkouts.expire()
    assert [directory.exists() for directory in directories] == [False, False, True]


@with_git
@pytest.mark.parametrize("has_flock", [True, False])
async def test_runs_that_wait_for_a_listing_share_its_failure(host: MeteredHost, has_flock: bool) -> None:
    vcs, ada = make_vcs(host), host.machine("ada", PATH=f"{host.root}:{os.environ['PATH']}")
    if not has_flock:
        (host.root / "flock").write_text("#!/bin/sh\nexit 127")
        (host.root / "flock").chmod(0o700)
    with command(ada):
        await resolve(make_vcs(host), V1.version)
    (host.root / "ssh").write_text('echo >>"$SENT"; until [ -f "$SENT.end" ]; do sleep 0.05; done; exit 255')
    host.take_sent()

    async def fail(path: str) -> None:
        with pytest.raises(SourceError):
            await vcs.versions(path)

    def is_waiting(process: psutil.Process) -> bool:
        with suppress(psutil.Error):
            return process.cmdline()[1:] in (["0.02"], ["9"]) and (host.root / "sent").stat().st_size > 0
        return False

    with command(ada):
        async with trio.open_nursery() as nursery:
            for path in MODULES[:2]:
                nursery.start_soon(fail, path)
            await wait_until(lambda: any(map(is_waiting, psutil.Process().children(recursive=True))))
            (host.root / "sent.end").touch()
    assert host.take_sent() == b"\n"


@with_git
async def test_an_untagged_commit_is_upgraded_as_by_go_alone(host: MeteredHost, world: World) -> None:
    host.commit(LIB, {"a": ""})
    twin = host.machine("twin")
    await go(twin, "get", f"{LIB}@main")
    async with world.node(private=LIB) as node:
        ada = host.machine("ada", GOPROXY=str(node.http.base_url), GONOPROXY="none")
        await go(ada, "get", f"{LIB}@main")
        await trio.run_process(
            ["git", "-c", "user.name=A", "-c", "user.email=a@example.com", "commit", "--allow-empty", "-qm", "later"],
            cwd=host.repository,
            env={**twin, "GIT_COMMITTER_DATE": "2090-01-01T00:00:00Z"},
        )
        alone = await go(twin, "list", "-m", "-u", "all")
        assert "[v1.0.1-0.2090" in alone
        assert await go(ada, "list", "-m", "-u", "all") == alone


@with_git
async def test_an_environment_of_many_commands_sees_each_new_tag(host: MeteredHost) -> None:
    vcs = make_vcs(host, idle_timeout=60)
    with command(host.machine("ada"), is_one_command=False):
        assert await vcs.versions(LIB) == b"v1.0.0\n"
        git(host.repository, "tag", "v1.1.0")
        assert await vcs.versions(LIB) == b"v1.0.0\nv1.1.0\n"


@with_git
@pytest.mark.parametrize(
    "damage", ["shallow.lock", "refs/heads/main.lock", "config", "HEAD", "shallow", "packed-refs"]
)
async def test_the_work_of_a_killed_git_is_undone(host: MeteredHost, damage: str) -> None:
    ada = host.machine("ada")
    with command(ada):
        await resolve(make_vcs(host), V1.version)
    clone = trio.Path(nodes_clone(host))
    content = bytes(41) if damage in ("shallow", "packed-refs") else b""  # as after a power cut
    await ((clone / damage).unlink() if damage == "HEAD" else (clone / damage).write_bytes(content))
    host.commit(LIB, {"new": ""})
    with command(ada):
        version = await resolve(make_vcs(host), "main")
    host.take_sent()
    with command(ada):
        assert await resolve(make_vcs(host), "main") == version
    assert b"PACK" not in host.take_sent()


@with_git
@pytest.mark.usefixtures("_either_guard")
@pytest.mark.parametrize("has_other_run", [False, True])
async def test_an_outage_does_not_leave_a_clone_with_the_wrong_hash(host: MeteredHost, has_other_run: bool) -> None:
    remove_tree(host.repository / ".git")
    git(host.repository, "init", "--object-format=sha256")
    host.commit(LIB, {}, "v1.0.0")
    ada = host.machine("ada")
    with command({**ada, **ssh_that_says(host.root, "ssh: Connection refused")}), pytest.raises(SourceError):
        await resolve(make_vcs(host), "latest")
    query = (host.repository / ".git/refs/tags/v1.0.0").read_text().strip()  # too long for a SHA-1 clone
    if has_other_run:
        assert clones.attach(host.root / "link", nodes_clone(host).parent)
        query = "v1.0.0"
    with command(ada):
        assert await resolve(make_vcs(host), query) == "v1.0.0"


@with_git
async def test_a_repeated_version_list_reuses_its_empty_clone(host: MeteredHost) -> None:
    vcs = make_vcs(host)
    with command(host.machine("ada")):
        await vcs.versions(LIB)
        (witness := nodes_clone(host) / "witness").touch()
        await vcs.versions(LIB)
    assert (vcs.runs, witness.exists()) == (2, True)


@with_git
async def test_removing_the_clones_during_a_run_does_not_change_a_file(host: MeteredHost) -> None:
    """`go` succeeds with an invented go.mod if the clone disappears just before it reads the real one."""
    ada = host.machine("ada", PATH=f"{host.root}:{os.environ['PATH']}")
    clean = f"rm -rf {host.root.parent}/clones/*"
    (host.root / "git").write_text(f'#!/bin/sh\n[ "$1" = cat-file ] && {clean}\nexec {shutil.which("git")} "$@"\n')
    (host.root / "git").chmod(0o700)
    with command(ada):
        assert await fetch(make_vcs(host), FileKind.MOD, V1) == (host.repository / "go.mod").read_bytes()


@with_git
@pytest.mark.usefixtures("_either_guard")
@pytest.mark.parametrize("seed", seeds(1))
async def test_a_command_gets_what_the_host_has_now(host: MeteredHost, seed: int) -> None:
    """Between commands, tags move or disappear, and the clone loses a file."""
    rng, vcs, ada = Random(seed), make_vcs(host), host.machine("ada")
    changes = ["move", "delete", "lose go.mod", "lose p/p.go"]
    for number, change in enumerate(rng.sample(changes, len(changes)), 1):
        module = ModuleVersion(LIB, f"v1.{number}.0")
        files = {"go.mod": f"module {LIB} // {number}\n", "p/p.go": f"package p // {number}\n"}
        host.commit(LIB, files)
        git(host.repository, "tag", *rng.choice([(), ("-m", "note")]), module.version)
        with command(ada):
            await resolve(vcs, rng.choice(["main", "latest"]))
        if change == "delete":
            git(host.repository, "tag", "-d", module.version)
            with command(ada), pytest.raises(NotFound):
                await fetch(vcs, rng.choice(list(FileKind)), module)
            continue
        if change == "move":
            files["go.mod"] += "// moved\n"
            host.commit(LIB, files)
            git(host.repository, "tag", "-f", module.version)
        else:
            await lose_object(nodes_clone(host), f"{module.version}:{change.split()[1]}")
        with command(ada):
            assert (await fetch(vcs, FileKind.MOD, module)).decode() == files["go.mod"], change
            archive = ZipFile(BytesIO(await fetch(vcs, FileKind.ZIP, module)))
        assert {name: archive.read(f"{module}/{name}").decode() for name in files} == files, change
        await trio.run_process(["git", "fsck", "--no-dangling"], cwd=nodes_clone(host))
    assert not await trio.Path(ada["GOMODCACHE"]).exists(), "the user's own clones are not touched"


async def lose_object(clone: Path, name: str) -> None:
    script = """
        hash=$(git rev-parse "$0") && mv objects/pack old && mkdir objects/pack
        for pack in old/*.pack; do git unpack-objects -q <"$pack"; done
        rm -rf old && rm -f "objects/$(echo "$hash" | sed 's,..,&/,')"
    """
    await trio.run_process(["sh", "-ec", script, name], cwd=clone)


@with_git
@pytest.mark.usefixtures("_either_guard")
async def test_a_tag_that_the_host_cannot_confirm_is_served_but_not_kept(host: MeteredHost, world: World) -> None:
    api = ModuleVersion(f"{LIB}/api", "v1.0.0")
    async with world.node(private=LIB) as node:
        ada = host.machine("ada", GOPROXY=str(node.http.base_url), GONOPROXY="none")
        await go(ada, "mod", "download", str(V1))
        host.commit(LIB, {"api/fixed": ""})
        git(host.repository, "tag", "-f", "api/v1.0.0")
        await go({**ada, "GIT_SSH_COMMAND": "echo 'ssh: Connection refused' >&2; false"}, "mod", "download", str(api))
        await go(ada, "clean", "-modcache")
        downloaded = json.loads(await go(ada, "mod", "download", "-json", str(api)))
    assert await trio.Path(downloaded["Dir"], "fixed").exists()


@with_git
async def test_an_unusable_module_cache_does_not_fail_a_download(host: MeteredHost) -> None:
    with command(host.machine("ada", GOMODCACHE=f"{os.devnull}/mod")):
        assert await resolve(make_vcs(host), "main") == "v1.0.0"


@with_git
async def test_nobody_gains_access_through_the_clone_of_another(host: MeteredHost) -> None:
    vcs = make_vcs(host, "t0ken")
    commit = json.loads(await vcs.query(LIB, "v1.0.0"))["Origin"]["Hash"]
    with command(host.machine("ada")):
        await resolve(vcs, "v1.0.0")
    for query in ("v1.0.0", commit):
        with command(host.machine("eve", TOKEN="")), pytest.raises(Refused):
            await resolve(vcs, query)
        with pytest.raises(Refused):
            await resolve(make_vcs(host, environ=host.machine("ada")), query)


@with_git
async def test_a_clone_does_not_bypass_the_internal_host_guard(
    host: MeteredHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    vcs = make_vcs(host, "t0ken")
    host.commit(LIB, {"a": ""})
    pseudo = ModuleVersion(LIB, await resolve(vcs, "main"))
    check_url = InternalHostGuard.check_url
    monkeypatch.setattr(
        InternalHostGuard, "check_url", lambda guard, _, path: check_url(guard, "https://127.0.0.1/lib", path)
    )
    with pytest.raises(Refused, match="internal"):
        await vcs.versions(LIB)
    for module in (V1, pseudo):
        for kind in (FileKind.MOD, FileKind.ZIP):
            with pytest.raises(Refused, match="internal"):
                await fetch(vcs, kind, module)


@with_git
async def test_a_servers_clone_answers_like_a_new_one(host: MeteredHost) -> None:
    vcs = make_vcs(host, "t0ken")
    host.commit(LIB, {"a": ""})
    host.commit(LIB, {"b": ""})
    await resolve(vcs, "main")
    for number, change in enumerate(["v1.1.0 HEAD~", "-f v1.1.0", "-d v1.1.0", "-am note v1.2.0 HEAD~"]):
        git(host.repository, "tag", *change.split())
        expected = await go(host.machine(f"new{number}"), "list", "-m", f"{LIB}@main")
        assert await resolve(vcs, "main") == expected.split()[1], change
    with pytest.raises(NotFound):
        await resolve(vcs, "v1.1.0")
    host.commit(LIB, {"go.mod": f"module {LIB} // moved\n"})
    git(host.repository, "tag", "-f", "v1.0.0")
    assert b"moved" in await fetch(vcs, FileKind.MOD, V1)
    host.take_sent()
    await fetch(make_vcs(host, "t0ken"), FileKind.ZIP, V1)
    assert b"PACK" not in host.take_sent()


@with_git
async def test_a_server_evicts_a_clone_that_exceeds_its_limit(host: MeteredHost, tmp_path: Path) -> None:
    vcs = make_vcs(host, "t0ken", idle_timeout=0.01, max_clone_bytes=lambda: 100)
    await resolve(vcs, "main")
    async with trio.open_nursery() as nursery:
        await nursery.start(vcs.run)
        await wait_until(lambda: not any((tmp_path / "clones").iterdir()))
        nursery.cancel_scope.cancel()


def fake_clone(clone: Path, size: int = 1, updated_at: int = 0) -> Path:
    clone.mkdir(parents=True)
    clone.with_suffix(".info").write_text("git3:https://example.com/lib")
    clone.with_suffix(".lock").touch()
    (clone / "data").write_bytes(bytes(size))
    os.utime(clone / "data", (updated_at, updated_at))
    return clone


def test_eviction_keeps_the_newest_clones_that_fit(tmp_path: Path) -> None:
    for updated_at, size in enumerate([30, 40, 50, 200]):
        fake_clone(tmp_path / "anonymous" / str(size), size, updated_at)
    assert clones.evict(tmp_path, 100) == [200, 30]


async def test_clean_removes_the_nodes_clones(world: World) -> None:
    async with world.node() as node:
        clone = fake_clone(node.node.config.data / "clones" / "credentials" / "a", size=50)
        assert (await node.control("POST", "clean", {}))["freed"] == {"files": 0, "bytes": 50}
    assert not clone.exists()


def test_a_clone_that_is_being_updated_is_left_alone(tmp_path: Path) -> None:
    clone = fake_clone(tmp_path / "anonymous" / "a")
    (clone / "shallow.lock").touch()
    with clones._locked(clone):
        assert not clones.repair(clone.parent)
        assert not clones.evict(tmp_path, 0)
    assert clones.repair(clone.parent)


def test_only_a_clone_without_objects_is_discarded_and_only_between_runs(tmp_path: Path) -> None:
    root, link = tmp_path / "vcs", tmp_path / "link"
    if (other_run := clones.attach(link, root)) is None:
        pytest.skip("the file system has no links")
    for name in ("empty", "loose", "packed"):
        (fake_clone(root / name) / "objects" / "pack").mkdir(parents=True)
    (root / "loose" / "objects" / "ab").mkdir()
    (root / "packed" / "objects" / "pack" / "a.pack").touch()
    fake_clone(root / "mercurial")
    clones.record_failure(root)

    assert clones.attach(link, root).remove()
    assert (root / "empty").exists()
    assert other_run.remove()
    assert clones.attach(link, root).remove()
    assert {clone.name for clone in root.iterdir() if clone.is_dir()} == {"loose", "packed", "mercurial"}


async def test_a_deleted_data_directory_stays_deleted(tmp_path: Path) -> None:
    data = tmp_path / "data"
    data.mkdir()
    checkouts = Checkouts(data / "tmp" / "vcs", idle_timeout=60, max_idle=1)
    async with checkouts.use(LIB) as checkout:
        remove_tree(data)
        for lasting in (data / "clones" / "anonymous", tmp_path / "elsewhere"):
            assert clones.attach(checkout.clones, lasting) is None
    with pytest.raises(UpstreamUnavailable, match="cannot create a checkout directory"):
        async with checkouts.use_once(LIB):
            pass
    assert not data.exists()


def test_removing_a_checkout_does_not_follow_its_link(tmp_path: Path) -> None:
    file = fake_clone(tmp_path / "vcs" / "a") / "data"
    file.chmod(0o444)
    if clones.attach(tmp_path / "checkout" / "link", tmp_path / "vcs") is None:
        pytest.skip("the file system has no links")
    remove_tree(tmp_path / "checkout")
    assert not (tmp_path / "checkout").exists()
    assert file.stat().st_mode & 0o777 == 0o444


@posix
async def test_a_stopped_program_can_remove_its_lock(tmp_path: Path) -> None:
    script = """sh -c 'trap "rm lock; exit" TERM; sleep 600 & : >lock; wait'; :"""

    async def run() -> None:
        await run_bounded(
            ["sh", "-c", script], cwd=tmp_path, env=os.environ, timeout=60, max_output=99, stop_gently=True
        )

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)
        await wait_until((tmp_path / "lock").exists)
        nursery.cancel_scope.cancel()
    assert not (tmp_path / "lock").exists()
