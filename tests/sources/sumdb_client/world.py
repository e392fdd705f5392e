"""Helpers: a checksum database client on a fake log, and reference `go` clients that read from it or from its
files.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import cache
from typing import TYPE_CHECKING

import pytest
import trio
import trio.testing

from p2pmods.base.errors import NotFound, P2pmodsError, Unavailable
from p2pmods.go.gomod.module import ModuleVersion, unescape_path, unescape_version
from p2pmods.go.sumdb.records import lookup_path
from p2pmods.sources.sumdb_client.client import CachingSumdbClient, SumdbStorage
from p2pmods.sources.sumdb_client.limits import SumdbLimits
from simulations.forkable_log import ForkableLog
from tests.go.sumdb.long_log import long_log
from tests.go.sumdb.reference import BuildFails, GoClient

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from pathlib import Path

    from p2pmods.sources.sumdb_client.interface import DatabaseAlarm, SumdbClient

LIMITS = SumdbLimits()
H1 = "h1:" + "A" * 43 + "="
TOML = ModuleVersion("github.com/BurntSushi/toml", "v1.2.0")


@dataclass
class LogSource:
    """A SumdbSource that reads a ForkableLog, records its requests, and can be taken offline."""

    log: ForkableLog
    online: bool = True
    requests: list[str] = field(default_factory=list)
    urls: set[str | None] = field(default_factory=set)

    async def fetch_sumdb(self, name: str, endpoint: str, *, url: str | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        if not self.online:
            raise Unavailable("upstream", "offline")
        self.requests.append(endpoint)
        self.urls.add(url)
        status, body = self.log.respond(endpoint)
        if status in (404, 410):
            raise NotFound(name, body.decode())
        if status != 200:
            raise Unavailable(name, f"status {status}")
        return body


@asynccontextmanager
async def open_node(
    data: Path,
    source: LogSource,
    *,
    key: str | None = None,
    gopath: Path | None = None,
    module_cache: Path | None = None,
    alarms: list[DatabaseAlarm] | None = None,
    limits: SumdbLimits | None = None,
) -> AsyncIterator[CachingSumdbClient]:
    """Run a checksum database client for the duration of the block, with its state in `data`."""
    if not data.exists():
        data.mkdir(parents=True)
    async with trio.open_nursery() as nursery:
        yield CachingSumdbClient(
            key or source.log.verifier_key,
            storage=SumdbStorage(data=data, gopath=gopath, module_cache=module_cache),
            source=source,
            nursery=nursery,
            on_alarm=(alarms if alarms is not None else []).append,
            limits=limits or LIMITS,
        )
        nursery.cancel_scope.cancel()


async def poll_until(condition: Callable[[], bool], advance: Callable[[], None] = lambda: None) -> None:
    """Wait for a condition that depends on worker threads, calling `advance` between checks.

    Unlike `wait_until`, this does not sleep, so it works with a mock clock.
    """
    for _ in range(5000):
        if condition():
            return
        advance()
        await trio.testing.wait_all_tasks_blocked(0.001)
    pytest.fail("the condition never became true")


async def ask(node: SumdbClient, path: str) -> bytes:
    """Return the node's response for `path` under `/sumdb/<name>/`. Any error raises BuildFails."""
    kind, _, rest = path.partition("/")
    try:
        if kind == "supported":
            await node.supported()
            return b""
        if kind == "lookup":
            name, _, version = rest.partition("@")
            return await node.lookup(ModuleVersion(unescape_path(name), unescape_version(version)))
        return await node.tile(rest)
    except P2pmodsError as error:
        raise BuildFails(str(error)) from error


def go_client(node: SumdbClient, key: str) -> GoClient:
    """Return a reference client whose GOPROXY is the node."""
    return GoClient(key, lambda path: ask(node, path))


async def read_file(root: Path, path: str) -> bytes:
    """Return the content of `path` as the `go` command would read it over file://."""
    try:
        return (root / path).read_bytes()
    except OSError as error:
        raise BuildFails(str(error)) from error


def file_client(data: Path, log: ForkableLog) -> GoClient:
    """Return a reference client whose GOPROXY is `file://DATA/modules`, with no node involved."""
    root = data / "modules" / "sumdb" / log.name
    return GoClient(log.verifier_key, lambda path: read_file(root, path))


def install_client(client: GoClient, gopath: Path, module_cache: Path) -> None:
    """Write the state of `client` to the places where the `go` command keeps it."""
    name = client.key.split("+")[0]
    latest = gopath / "pkg" / "sumdb" / name / "latest"
    latest.parent.mkdir(parents=True, exist_ok=True)
    latest.write_bytes(client.latest)
    for path, data in client.cache.items():
        target = module_cache / "cache" / "download" / "sumdb" / name / path
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(data)


async def direct_client(log: ForkableLog, *modules: ModuleVersion) -> GoClient:
    """Return a reference client that has looked up `modules` directly in the database."""

    async def remote(path: str) -> bytes:
        status, body = log.respond(path)
        if status != 200:
            raise BuildFails(path)
        return body

    client = GoClient(log.verifier_key, remote)
    for module in modules:
        await client.lookup(lookup_path(module))
    return client


def tiles_on_disk(data: Path) -> int:
    return sum(path.is_file() for path in (data / "modules").rglob("tile/**/*"))


@cache
def shared_log(size: int) -> ForkableLog:
    """Return a log that all tests in a process share. They must fork it before they modify it."""
    if size > 10_000:
        return long_log().fork(size)
    log = ForkableLog(seed="growth")
    log.grow(size)
    return log
