"""The `bucket` benchmark: an empty node with a full bucket, against `go` alone with a more distant upstream.

MinIO ── 20 ms ── go and node ── 50 ms ── gomodserver
"""

from __future__ import annotations

import os
import tempfile
from collections import Counter
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.bench.graphs import download
from simulations.bench.minio import running_minio
from simulations.bench.nodes import running_node
from simulations.bench.plan import Distance
from simulations.bench.remote_upstream import far_bucket_host, far_upstream, upstream_requests
from simulations.bench.table import Row, Target
from simulations.bench.team_server import wait_uploaded
from simulations.bench.workspace import Proxy

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from simulations.bench.minio import Minio
    from simulations.bench.nodes import BenchNode
    from simulations.bench.remote_upstream import Mirror
    from simulations.bench.workspace import Workspace

BUCKET: Final = Distance(20, 500, rounds=1)
UPSTREAM: Final = Distance(50, 500, rounds=1)
VERSIONS_PER_MODULE: Final = 100  # In the large bucket.
SEED: Final = {"P2PMODS_SEED": "true"}


def bucket_rows(local: Workspace, mirror: Mirror) -> list[Row]:
    with (
        far_upstream(local, mirror.modules, UPSTREAM) as workspace,
        far_bucket_host(workspace, BUCKET) as host,
        running_minio(workspace, host) as minio,
    ):
        with _empty_node(workspace, mirror, minio.settings("caddy") | SEED) as seed:
            download(workspace, mirror.graph, Proxy(seed.url, mirror.proxy.gosumdb))
            wait_uploaded(workspace, seed)
        return [_download_row(workspace, mirror, minio), *_start_rows(workspace, mirror, minio)]


def _download_row(workspace: Workspace, mirror: Mirror, minio: Minio) -> Row:
    direct, through_node, cpu = [], [], 0.0
    for _ in range(workspace.plan.server_rounds):
        direct.append(download(workspace, mirror.graph, mirror.proxy))
        before = upstream_requests(workspace)
        with _empty_node(workspace, mirror, minio.settings("caddy")) as node:
            through_node.append(download(workspace, mirror.graph, Proxy(node.url, mirror.proxy.gosumdb)))
            cpu = usage.cpu if (usage := node.usage()) else 0.0
        kinds = Counter(request.split()[0] for request in (upstream_requests(workspace) - before).elements())
    notes = (f"last round: node CPU {cpu:.1f} s, {kinds['GET']} upstream downloads, {kinds['PROBE']} probes",)
    return Row("download from a bucket / direct", "s", tuple(through_node), tuple(direct), Target("≤", 0.33), notes)


def _start_rows(workspace: Workspace, mirror: Mirror, minio: Minio) -> list[Row]:
    """Measure the start of an empty seed: without a bucket, and with buckets of each size and kind in turn."""
    count = workspace.plan.bucket_versions
    with tempfile.TemporaryDirectory(dir=workspace.memory) as directory:
        _fill(minio, Path(directory), count)
        buckets = {
            "no bucket": {},
            "empty bucket": minio.settings("empty"),
            f"{count:,} versions in S3": minio.settings("large"),
            f"{count:,} versions in file://": {"P2PMODS_BUCKET": Path(directory).as_uri()},
        }
        times: dict[str, list[float]] = {name: [] for name in buckets}
        for _ in range(workspace.plan.server_rounds):
            for name, settings in buckets.items():
                with _empty_node(workspace, mirror, settings | SEED) as seed:
                    times[name].append(seed.ready_after)
    return [Row(f"startup time, {name}", "s", tuple(times[name]), (), Target("≤", 3)) for name in buckets]


def _fill(minio: Minio, directory: Path, count: int) -> None:
    """Put `count` versions, of three tiny files each, in `directory` and under the prefix `large` of the bucket.

    Uploading them would take many minutes. MinIO keeps a small object in a single file that does not contain its
    key, so each module's objects are links to a copy of one uploaded object.
    """
    minio.run("store.put('template', b'placeholder')")
    template = (minio.directory / "template" / "xl.meta").read_bytes()
    for number in range(count // VERSIONS_PER_MODULE):
        prefix = f"example.com/m{number}/@v"
        names = [f"v1.0.{patch}.{kind}" for patch in range(VERSIONS_PER_MODULE) for kind in ("info", "mod", "zip")]
        _link_all([directory / prefix / name for name in names], b"placeholder")
        _link_all([minio.directory / "large" / prefix / name / "xl.meta" for name in names], template)
    listed = int(minio.run("print(len(store.list('large/example.com/m0/@v').collect()))"))
    if listed != 3 * VERSIONS_PER_MODULE:
        raise BenchFailed(f"MinIO lists {listed} of a module's objects: its format on disk may have changed")


def _link_all(files: list[Path], content: bytes) -> None:
    for folder in {file.parent for file in files}:
        folder.mkdir(parents=True)
    files[0].write_bytes(content)
    for file in files[1:]:
        os.link(files[0], file)


@contextmanager
def _empty_node(workspace: Workspace, mirror: Mirror, settings: Mapping[str, str]) -> Iterator[BenchNode]:
    with (
        tempfile.TemporaryDirectory(dir=workspace.disk) as data,
        running_node(workspace, Path(data), mirror.proxy, environ=settings) as node,
    ):
        yield node
