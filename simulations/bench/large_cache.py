"""Benchmarks of a node with a large cache: 1,000, 10,000 and 100,000 module versions of a few bytes each."""

from __future__ import annotations

import hashlib
import os
import tempfile
import time
from base64 import b64encode
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.cli.client.control_api import read_node_file
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.datadir import fs
from p2pmods.store.datadir import lifecycle as preparing
from p2pmods.store.datadir.layout import Layout
from p2pmods.store.index.database import Database
from p2pmods.store.index.files_table import FileRows
from p2pmods.store.trust.evidence import Source, SourceKind, SumdbProof
from p2pmods.store.types import StoredFile
from p2pmods.testing.sumdb import ForkableLog
from simulations.bench.children import BenchFailed, Child
from simulations.bench.event_loop_pauses import longest_pause
from simulations.bench.nodes import running_node
from simulations.bench.table import Row, Target
from simulations.bench.workspace import ROOT, Proxy, python

if TYPE_CHECKING:
    from collections.abc import Callable

    from simulations.bench.nodes import BenchNode
    from simulations.bench.workspace import Workspace

LOG: Final = ForkableLog("sum.example.org", "bench")
# Every file is verified, so the node never needs an upstream.
NO_UPSTREAM: Final = Proxy("off", f"{LOG.verifier_key} http://127.0.0.1:9")
# Age of all files in seconds: old enough not to count as new, but not yet due for periodic verification.
AGE: Final = 2 * 86400.0
MAX_VERSIONS_OF_LARGE_MODULE: Final = 3_000  # The most versions of the one large module. Every other module has one.
CHECK_BATCH_SIZE: Final = 10_000  # Files per `check` request, as the command sends them.
TIMEOUT: Final = 3600.0  # Seconds.
IDLE_CPU: Final = 0.05  # A node that uses less than this fraction of a processor is idle.
MAX_STALL: Final = 0.05  # Seconds. The target for the longest event loop stall.


def large_cache_rows(workspace: Workspace) -> list[Row]:
    return [row for count in workspace.plan.cache_sizes for row in _rows(workspace, count)]


def _rows(workspace: Workspace, count: int) -> list[Row]:
    with tempfile.TemporaryDirectory(prefix="held-", dir=workspace.memory) as directory, ExitStack() as nodes:
        data, pauses, go_sum = (Path(directory) / name for name in ("data", "pauses", "go.sum"))
        files = make_store(data, count, go_sum)
        program = ("-m", "simulations.bench.event_loop_pauses", str(pauses))
        others = nodes.enter_context(ExitStack())
        node = nodes.enter_context(running_node(workspace, data, NO_UPSTREAM, peers=(), program=program))
        api = read_node_file(data)
        assert api is not None

        def measured(what: str, work: Callable[[], str | None]) -> Row:
            """Run `work`, wait until the node is idle, and report its longest stall and its CPU time."""
            longest_pause(pauses)
            before = _cpu_seconds(node)
            extra_note = work()
            _wait_low_cpu(node)
            note = f"{_cpu_seconds(node) - before:.2f} s of node CPU{extra_note or ''}"
            return Row(
                f"{count:,} cached: {what}", "ms", (longest_pause(pauses),), (), Target("≤", MAX_STALL), (note,)
            )

        def check(keys: list[list[str]]) -> None:
            for start in range(0, len(keys), CHECK_BATCH_SIZE):
                api.post(
                    "check", {"keys": keys[start : start + CHECK_BATCH_SIZE], "toolchain": None}, timeout=TIMEOUT
                )

        def verify() -> None:
            api.post("verify", {"all": True}, timeout=TIMEOUT)

        def join() -> None:
            others.enter_context(
                running_node(workspace, data.with_name("peer"), NO_UPSTREAM, peers=(node.peer_address(),))
            )

        def get() -> str:
            before = os.times()
            arguments = python("-m", "p2pmods", "get", str(go_sum), "--data", str(data))
            environ = workspace.environ(GOPROXY=node.url)  # Otherwise `get` would also fill Go's module cache.
            with Child(arguments, directory=ROOT, environ=environ, deadline=TIMEOUT) as child:
                child.finish()
            after = os.times()
            spent = after.children_user + after.children_system - before.children_user - before.children_system
            return f", {spent:.2f} s of CLI CPU"

        rows = [
            measured("stall while advertising", lambda: None),
            measured("stall when a peer joins", join),
            measured("stall when a peer leaves", others.close),
            measured("stall in `check` of 100", lambda: check(files[-200:])),  # A go.mod and a zip per version.
            measured("stall in `check` of all", lambda: check(files)),
            measured("stall in `verify --all`", verify),
            measured("stall in `get` of all", get),
        ]
        usage = node.usage()
        if usage is not None:
            rows.append(Row(f"{count:,} cached: memory", "MB", (usage.resident,)))
        return [Row(f"{count:,} cached: startup time", "ms", (node.ready_after,)), *rows]


def _cpu_seconds(node: BenchNode) -> float:
    """Return the node's CPU time in seconds."""
    usage = node.usage()
    if usage is None:
        raise BenchFailed("measuring a process's CPU time needs Linux")
    return usage.cpu


def _wait_low_cpu(node: BenchNode) -> None:
    """Wait until the node has finished its work."""
    before = -1.0
    while (now := _cpu_seconds(node)) - before > IDLE_CPU:
        before = now
        time.sleep(1)


def make_store(data: Path, count: int, go_sum: Path) -> list[list[str]]:
    """Create a store of `count` verified module versions and their go.sum. Return its files as `check` names them."""
    layout = Layout(data)
    preparing.prepare(layout)
    database = Database(layout.index, lambda _: None)
    rows = FileRows(database, layout)
    names: list[list[str]] = []
    with go_sum.open("w", encoding="utf-8") as sums:
        for start in range(0, count, 1000):
            batch = []
            for number in range(start, min(start + 1000, count)):
                is_large_module = number < min(MAX_VERSIONS_OF_LARGE_MODULE, count // 3)
                path, version = ("one", f"v1.{number}.0") if is_large_module else (f"p{number}", "v1.0.0")
                module = ModuleVersion(f"example.com/{path}", version)
                batch += [_put(layout, FileKey(module, kind), number) for kind in FileKind]
                sums.write(f"{module.path} {version} {batch[-1].h1}\n{module.path} {version}/go.mod {batch[-2].h1}\n")
                names += [[module.path, version, kind.value] for kind in (FileKind.MOD, FileKind.ZIP)]
            rows.put_many(batch)
    database.close()
    return names


def _put(layout: Layout, key: FileKey, number: int) -> StoredFile:
    path, content = layout.file(key), f"{key}\n".encode()
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    digest = hashlib.sha256(content)
    h1 = None if key.kind is FileKind.INFO else f"h1:{b64encode(digest.digest()).decode()}"
    proof = () if h1 is None else (SumdbProof(LOG.name, number, number + 1),)
    source = Source(SourceKind.UPSTREAM, "bench", time.time() - AGE)
    return StoredFile(key, path, len(content), digest.hexdigest(), h1, source, proof, fs.fingerprint(path.lstat()))
