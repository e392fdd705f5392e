"""The node uses the local `go` command's checksum database state, and can always serve that command."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
import trio
import trio.testing

from p2pmods.base.errors import Unavailable
from p2pmods.go.sumdb.records import lookup_path
from tests.go.sumdb.reference import BuildFails
from tests.sources.sumdb_client.world import (
    H1,
    LIMITS,
    TOML,
    LogSource,
    direct_client,
    file_client,
    go_client,
    install_client,
    open_node,
    poll_until,
)


async def test_a_module_cache_alone_is_enough_offline(source: LogSource, data: Path, tmp_path: Path) -> None:
    """A module cache that was filled without a go.sum is enough to serve the `go` command offline."""
    install_client(await direct_client(source.log, TOML), tmp_path / "gopath", tmp_path / "mod")
    source.online = False
    async with open_node(data, source, gopath=tmp_path / "gopath", module_cache=tmp_path / "mod") as node:
        assert (await node.prove(TOML)).zip_h1 == H1
        client = go_client(node, source.log.verifier_key)
        assert await client.lookup(lookup_path(TOML))
        client = go_client(node, source.log.verifier_key)
        client.latest = source.log.head()
        assert await client.lookup(lookup_path(TOML))
    assert not source.requests
    assert await file_client(data, source.log).lookup(lookup_path(TOML))


@pytest.mark.parametrize("with_head", [True, False])
async def test_a_cache_filled_while_the_log_grew_serves_all_its_records(
    source: LogSource, data: Path, tmp_path: Path, *, with_head: bool
) -> None:
    modules = [TOML]
    client = await direct_client(source.log, TOML)
    for count in (1, 100, 300, 5, 70):
        modules.append(source.log.grow(count)[-1])
        await client.lookup(lookup_path(modules[-1]))
    install_client(client, tmp_path / "gopath", tmp_path / "mod")
    source.online = False
    gopath = tmp_path / "gopath" if with_head else None
    async with open_node(data, source, gopath=gopath, module_cache=tmp_path / "mod") as node:
        for module in modules:
            other = go_client(node, source.log.verifier_key)
            other.latest = client.latest
            assert await other.lookup(lookup_path(module))


async def test_corrupt_record_in_the_module_cache_is_not_trusted(
    source: LogSource, data: Path, tmp_path: Path
) -> None:
    client = await direct_client(source.log, TOML)
    client.cache[f"lookup/{lookup_path(TOML)}"] = client.cache[f"lookup/{lookup_path(TOML)}"].replace(
        b"h1:A", b"h1:B"
    )
    install_client(client, tmp_path / "gopath", tmp_path / "mod")
    async with open_node(data, source, module_cache=tmp_path / "mod") as node:
        assert (await node.prove(TOML)).zip_h1 == H1
    source.online = False
    async with open_node(tmp_path / "other", source, module_cache=tmp_path / "mod") as node:
        with pytest.raises(Unavailable):
            await node.prove(TOML)


async def test_node_adopts_the_go_commands_head_at_startup(source: LogSource, data: Path, tmp_path: Path) -> None:
    install_client(await direct_client(source.log, TOML), tmp_path, tmp_path / "mod")
    source.online = False
    async with (
        open_node(data, source, gopath=tmp_path, module_cache=tmp_path / "mod") as node,
        trio.open_nursery() as nursery,
    ):
        await nursery.start(node.run)
        assert node.statistics().tree_size == 601
        nursery.cancel_scope.cancel()


async def test_running_node_checks_the_go_commands_head_every_minute(
    source: LogSource, data: Path, tmp_path: Path, mock_clock: trio.testing.MockClock
) -> None:
    async with open_node(data, source, gopath=tmp_path) as node, trio.open_nursery() as nursery:
        await node.prove(TOML)
        await nursery.start(node.run)
        newer = source.log.grow(500)[-1]
        install_client(await direct_client(source.log, newer), tmp_path, tmp_path / "mod")
        await poll_until(lambda: node.statistics().tree_size == 1101, lambda: mock_clock.jump(LIMITS.retry_interval))
        nursery.cancel_scope.cancel()


async def test_tiles_for_a_cleaned_clients_head_are_fetched_while_online(
    source: LogSource, data: Path, tmp_path: Path
) -> None:
    """`go clean -modcache` deletes the tiles but keeps the head, which may later be needed offline."""
    client = await direct_client(source.log, TOML)
    client.cache.clear()
    install_client(client, tmp_path, tmp_path / "mod")
    source.log.grow(1000)
    async with open_node(data, source, gopath=tmp_path) as node:
        await node.prove(TOML)
        await node.sync_with_go()
        source.online = False
        client.restart()
        client.remote = go_client(node, source.log.verifier_key).remote
        assert await client.lookup(lookup_path(TOML))
        files = file_client(data, source.log)
        files.latest = source.log.head(601)
        assert await files.lookup(lookup_path(TOML))


async def test_node_advances_for_a_client_with_a_newer_head(source: LogSource, data: Path, tmp_path: Path) -> None:
    async with open_node(data, source, gopath=tmp_path) as node:
        await node.prove(TOML)
        newer = source.log.grow(500)[-1]
        client = await direct_client(source.log, newer)
        client.cache.clear()
        client.restart()
        client.remote = go_client(node, source.log.verifier_key).remote
        install_client(client, tmp_path, tmp_path)
        assert await client.lookup(lookup_path(TOML))
        assert node.statistics().tree_size == 1101


async def test_offline_a_newer_client_without_its_tiles_gets_a_clear_error(
    source: LogSource, data: Path, tmp_path: Path
) -> None:
    async with open_node(data, source, gopath=tmp_path) as node:
        await node.prove(TOML)
        source.log.grow(500)
        client = go_client(node, source.log.verifier_key)
        client.latest = source.log.head()
        install_client(client, tmp_path, tmp_path)
        source.online = False
        with pytest.raises(BuildFails, match=r"size 1101\b.*offline"):
            await client.lookup(lookup_path(TOML))
        assert "1101" in str(node.statistics().problem)


async def test_problem_is_cleared_when_the_node_reaches_the_head_another_way(
    source: LogSource, data: Path, tmp_path: Path
) -> None:
    async with open_node(data, source, gopath=tmp_path) as node:
        await node.prove(TOML)
        newest = source.log.grow(500)[-1]
        client = go_client(node, source.log.verifier_key)
        client.latest = source.log.head()
        install_client(client, tmp_path, tmp_path)
        source.online = False
        await node.sync_with_go()
        assert node.statistics().problem
        source.online = True
        await node.prove(newest)
        await node.sync_with_go()
        assert node.statistics().problem is None


async def test_gopath_may_be_a_list(source: LogSource, data: Path, tmp_path: Path) -> None:
    client = await direct_client(source.log, TOML)
    install_client(client, tmp_path / "first", tmp_path / "mod")
    source.online = False
    gopath = Path(f"{tmp_path / 'first'}{os.pathsep}{tmp_path / 'second'}")
    async with open_node(data, source, gopath=gopath, module_cache=tmp_path / "mod") as node:
        await node.supported()
