"""Every round of the `upgrade` benchmark starts from the same state, and is compared with the right target."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from simulations.bench.children import BenchFailed
from simulations.bench.graphs import download
from simulations.bench.nodes import running_node
from simulations.bench.plan import QUICK
from simulations.bench.remote_upstream import default_url, far_upstream, upstream_requests
from simulations.bench.upgrade_mirrors import synthetic_upgrade
from simulations.bench.upgrades import (
    CORPORATE_PROXY,
    DEFAULT_PROXY,
    FAST,
    FILE_PROXY,
    GO_ALONE,
    Sample,
    Snapshot,
    case_rows,
    merge_rows,
)
from simulations.bench.workspace import Proxy, open_workspace
from tests.simulations.lab.requirements import skip_reason

if TYPE_CHECKING:
    from pathlib import Path


def write(directory: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


def test_a_snapshot_undoes_a_round_without_touching_the_old_modules(tmp_path: Path) -> None:
    old = {"index.db": "old", "state.json": "old", "download/m/@v/v1.0.0.zip": "zip", "m@v1.0.0/m.go": "source"}
    write(tmp_path, old)
    zip_file = tmp_path / "download/m/@v/v1.0.0.zip"
    paths, changed_at, snapshot = set(tmp_path.rglob("*")), zip_file.stat().st_ctime_ns, Snapshot(tmp_path)

    new = ["index.db", "index.db-wal", "download/m/@v/v1.1.0.zip", "download/n/@v/v1.0.0.zip", "m@v1.1.0/m.go"]
    write(tmp_path, dict.fromkeys(new, "new"))
    (tmp_path / "state.json").unlink()
    snapshot.restore()

    assert set(tmp_path.rglob("*")) == paths
    assert {name: (tmp_path / name).read_text() for name in old} == old
    assert zip_file.stat().st_ctime_ns == changed_at


def test_the_targets_depend_on_the_upgrade_and_the_baseline() -> None:
    deltas, baseline = [Sample(4.0, 25, 90)], [Sample(10.0, 100, 30)]

    def verdicts(upgrade: str, case: str) -> list[tuple[float | None, bool | None]]:
        return [(row.ratio, row.is_target_met) for row in case_rows(upgrade, case, deltas, baseline)]

    assert verdicts("caddy", "slow") == [(0.4, False), (0.25, True)]
    assert verdicts("example.com/m@v1.0.0..v1.1.0", "slow") == [(0.4, None), (0.25, None)]
    assert verdicts("example.com/m@v1.0.0..v1.1.0", "fast") == [(0.4, True), (0.25, None)]


def test_each_kind_of_upstream_is_compared_with_the_same_baselines() -> None:
    samples = {
        CORPORATE_PROXY: [Sample(10.0, 0, 7)],
        DEFAULT_PROXY: [Sample(2.0, 0, 0)],
        FILE_PROXY: [Sample(2.0, 0, 0)],
        GO_ALONE: [Sample(50.0, 0, 30)],
    }

    rows = merge_rows("caddy", samples)

    def verdicts(kind: str) -> list[tuple[float | None, bool | None]]:
        return [(row.ratio, row.is_target_met) for row in rows if kind in row.name]

    assert verdicts(CORPORATE_PROXY) == [(5.0, False), (0.2, None), (None, False)]
    assert verdicts(DEFAULT_PROXY) == [(1.0, True), (0.04, None), (None, True)]


@pytest.mark.go
def test_the_default_proxy_is_measured_only_if_it_is_the_default_of_goroot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GOROOT", str(tmp_path))
    monkeypatch.setenv("GOPROXY", "off")  # The user's own setting does not matter.
    with open_workspace(QUICK) as workspace:
        write(tmp_path, {"go.env": "GOPROXY=https://proxy.example,direct\n"})
        assert default_url(workspace) == "https://proxy.example"

        write(tmp_path, {"go.env": "GOPROXY=direct\n"})
        with pytest.raises(BenchFailed, match="use an official release"):
            default_url(workspace)


@pytest.mark.slow
def test_the_name_of_the_default_proxy_leads_a_node_to_the_benchmarks_server(tmp_path: Path) -> None:
    if reason := skip_reason():
        pytest.skip(reason)
    mirror = synthetic_upgrade(tmp_path / "upgrade", 2).mirror
    with (
        open_workspace(QUICK) as workspace,
        far_upstream(workspace, mirror.modules, FAST) as remote,
        running_node(remote, tmp_path / "data", Proxy(default_url(workspace), mirror.proxy.gosumdb)) as node,
    ):
        download(remote, mirror.graph, Proxy(node.url, mirror.proxy.gosumdb))

        assert any(request.endswith("/@v/v1.1.0.zip") for request in upstream_requests(remote))
