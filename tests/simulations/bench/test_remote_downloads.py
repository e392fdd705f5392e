"""The table for distant upstreams shows each mode with its ratio to a direct download, even if others failed."""

from __future__ import annotations

import json
import re

import pytest

from simulations.bench.plan import Distance
from simulations.bench.remote_downloads import DownloadedBytes, FarRow, format_far, proxy_name

SECONDS = {"direct": [4.0, 2.0, 30.0], "node": [6.0, 5.0, 8.0], "run": [2.0, 2.0, 2.0], "other": []}
ROW = FarRow(
    "a graph",
    Distance(20, 500, rounds=3),
    SECONDS,
    {"node": DownloadedBytes(12_000_000, 12_000_000), "run": DownloadedBytes(15_500_000, 12_000_000)},
    ["other: no such file"],
)


def test_ratio_compares_medians_with_a_direct_download() -> None:
    assert ROW.ratio("node") == pytest.approx(1.5)
    assert ROW.ratio("run") == pytest.approx(0.5)


def test_every_mode_has_a_column_and_failures_are_listed() -> None:
    headings, _, line, _, failure = format_far([ROW]).splitlines()
    assert re.split("  +", headings)[3:-2] == ["direct", "node", "ratio", "run", "ratio", "other", "ratio"]
    assert re.split("  +", line)[3:-2] == ["4.00 s", "6.00 s", "1.50", "2.00 s", "0.50", "failed"]
    assert failure == "a graph, 20 ms, other: no such file"


def test_bytes_that_go_did_not_request_are_shown_as_unused() -> None:
    assert "15.5 / 12.0 / 3.5" in format_far([ROW])


def test_the_json_has_every_round_and_null_for_no_ratio() -> None:
    document = json.loads(json.dumps(ROW.as_json()))
    assert document["seconds"] == SECONDS
    assert document["ratio"]["other"] is None


def test_another_proxy_is_named_by_its_program() -> None:
    assert proxy_name("/opt/bin/goproxy server --address {listen}") == "goproxy"
