"""Tests for `p2pmods get` with a fake node. It prepares for offline use, so it also waits for verification."""

from __future__ import annotations

import contextlib
import json
from typing import TYPE_CHECKING, Any

import pytest

from p2pmods.base.logs import CLEAR_LINE
from p2pmods.cli.commands.building import get as get_command

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

NOWHERE = "http://127.0.0.1:9"  # Nothing listens there.


class FakeNode:
    """A fake of the node's control API that records the requests it receives."""

    parallel_directory = None
    api = "http://127.0.0.1:9"

    def __init__(self, served: int, proven_late: int | None, *, outlives_command: bool = False) -> None:
        self.served, self.proven_late, self.outlives_command = served, proven_late, outlives_command
        self.requests: list[tuple[str, Any]] = []

    def get(self, _path: str) -> Any:
        """Answer the requests for progress and for the files that were served."""
        return {"files": [["example.com/a", "v1.0.0", "mod", 1]], "private": []}

    def post(self, path: str, body: Any) -> Any:
        self.requests.append((path, body))
        return {
            "sessions": {"token": "run-x", "url": NOWHERE},
            "allow": {"allowed": []},
            "prove": {"unproven": self.proven_late},
        }[path]

    def post_streaming(self, path: str, body: Any) -> Iterator[Any]:
        self.requests.append((path, body))
        yield from ([*file, "not found"] for file in body["files"])

    def delete(self, path: str) -> Any:
        self.requests.append((path, None))
        return {"modules": 1, "bytes": 1, "sources": {}, "unproven": self.served, "missing": [], "elapsed_s": 1.0}


@pytest.mark.parametrize(
    ("served", "unproven_later", "reported"),
    [
        (2, 0, 0),
        (2, 1, 1),
        (0, 2, 0),  # They matched a go.sum when they were served.
        (2, None, 2),
    ],
)
def test_get_waits_for_verification_before_its_node_stops(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    served: int,
    unproven_later: int | None,
    reported: int,
) -> None:
    node = FakeNode(served, unproven_later)

    @contextlib.contextmanager
    def own_node(_flags: object) -> Iterator[FakeNode]:
        yield node
        node.requests.append(("ended", None))

    monkeypatch.setenv("P2PMODS_SEED", "true")  # On a server, `get` needs no contents for Go's module cache.
    monkeypatch.setattr(get_command, "own_node", own_node)
    get_command.get({}, ["example.com/a@v1.0.0"], as_json=True)
    assert [path for path, _ in node.requests][-4:] == ["fetch", "prove", "sessions/run-x", "ended"]
    assert node.requests[-3][1] == {"modules": ["example.com/a@v1.0.0"]}
    assert json.loads(capsys.readouterr().out)["unproven"] == reported


@pytest.mark.parametrize(("outlives_command", "verified"), [(True, []), (False, ["example.com/a@v1.0.0"])])
def test_in_ci_files_in_go_sum_are_verified_first_only_if_the_node_will_stop(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, outlives_command: bool, verified: list[str]
) -> None:
    monkeypatch.setenv("CI", "true")
    node = FakeNode(0, 0, outlives_command=outlives_command)
    monkeypatch.setenv("P2PMODS_SEED", "true")  # On a server, `get` needs no contents for Go's module cache.
    monkeypatch.setattr(get_command, "own_node", lambda _flags: contextlib.nullcontext(node))
    sums = tmp_path / "go.sum"
    sums.write_text(f"example.com/a v1.0.0/go.mod h1:{'A' * 43}=\n")
    get_command.get({}, [str(sums)], as_json=True)
    assert [module for path, body in node.requests if path == "prove" for module in body["modules"]] == verified


@pytest.mark.parametrize("version", ["main", "latest"])
def test_name_too_long_for_a_url_is_an_ordinary_failure(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], version: str
) -> None:
    monkeypatch.setenv("P2PMODS_SEED", "true")  # On a server, `get` needs no contents for Go's module cache.
    monkeypatch.setattr(get_command, "own_node", lambda _flags: contextlib.nullcontext(FakeNode(0, None)))
    target = f"example.com/{'a' * 100_000}@{version}"
    assert get_command.get({}, [target], as_json=True) == 1
    assert {failure["reason"] for failure in json.loads(capsys.readouterr().out)["failed"]} == {"URL too long"}


def test_terminal_shows_download_progress_until_done(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("P2PMODS_SEED", "true")  # On a server, `get` needs no contents for Go's module cache.
    monkeypatch.setattr(get_command, "own_node", lambda _flags: contextlib.nullcontext(FakeNode(0, None)))
    monkeypatch.setattr("p2pmods.base.logs.may_rewrite_lines", lambda: True)
    get_command.get({}, ["example.com/a@v1.0.0"], as_json=True)
    shown = capsys.readouterr().err.split(CLEAR_LINE)
    assert [text for text in shown if " of " in text] == [f"downloading: {done} of 1 module" for done in range(2)]
    assert not shown[-1].startswith("downloading")
