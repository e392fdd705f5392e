"""`get` is for what comes later, perhaps without a network: so it waits for the proofs too."""

from __future__ import annotations

import contextlib
import json
from typing import TYPE_CHECKING, Any

import pytest

from p2pmods.cli.commands import get as getcmd
from p2pmods.logs import CLEAR_LINE

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

NOWHERE = "http://127.0.0.1:9"  # nobody listens there


class FakeNode:
    """Answers the control API as a node does, and remembers what it was asked."""

    def __init__(self, served: int, proven_late: int | None, *, is_lasting: bool = False) -> None:
        self.served, self.proven_late, self.is_lasting = served, proven_late, is_lasting
        self.asked: list[tuple[str, Any]] = []

    def post(self, path: str, body: Any) -> Any:
        self.asked.append((path, body))
        return {
            "sessions": {"token": "run-x", "url": NOWHERE},
            "allow": {"allowed": []},
            "prove": {"unproven": self.proven_late},
        }[path]

    def post_for_lines(self, path: str, body: Any) -> Iterator[Any]:
        self.asked.append((path, body))
        yield from ([*file, "not found"] for file in body["files"])

    def delete(self, path: str) -> Any:
        self.asked.append((path, None))
        return {"modules": 1, "bytes": 1, "sources": {}, "unproven": self.served, "missing": [], "elapsed_s": 1.0}


@pytest.mark.parametrize(
    ("served", "late", "told"),
    [
        (2, 0, 0),
        (2, 1, 1),
        (0, 2, 0),  # a go.sum vouched for them
        (2, None, 2),
    ],
)
def test_get_waits_for_the_proofs_before_its_node_ends(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], served: int, late: int | None, told: int
) -> None:
    node = FakeNode(served, late)

    @contextlib.contextmanager
    def leased_node(_flags: object) -> Iterator[FakeNode]:
        yield node
        node.asked.append(("ended", None))

    monkeypatch.setattr(getcmd, "leased_node", leased_node)
    getcmd.get({}, ["example.com/a@v1.0.0"], as_json=True)
    assert [path for path, _ in node.asked][-4:] == ["fetch", "prove", "sessions/run-x", "ended"]
    assert node.asked[-3][1] == {"modules": ["example.com/a@v1.0.0"]}
    assert json.loads(capsys.readouterr().out)["unproven"] == told


@pytest.mark.parametrize(("is_lasting", "asked"), [(True, []), (False, ["example.com/a@v1.0.0"])])
def test_only_a_node_that_ends_is_waited_for_when_a_go_sum_vouches(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, is_lasting: bool, asked: list[str]
) -> None:
    node = FakeNode(0, 0, is_lasting=is_lasting)
    monkeypatch.setattr(getcmd, "leased_node", lambda _flags: contextlib.nullcontext(node))
    sums = tmp_path / "go.sum"
    sums.write_text(f"example.com/a v1.0.0/go.mod h1:{'A' * 43}=\n")
    getcmd.get({}, [str(sums)], as_json=True)
    assert [module for path, body in node.asked if path == "prove" for module in body["modules"]] == asked


@pytest.mark.parametrize("version", ["main", "latest"])
def test_a_name_too_long_to_be_asked_for_is_a_failure_like_any_other(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], version: str
) -> None:
    monkeypatch.setattr(getcmd, "leased_node", lambda _flags: contextlib.nullcontext(FakeNode(0, None)))
    target = f"example.com/{'a' * 100_000}@{version}"
    assert getcmd.get({}, [target], as_json=True) == 1
    assert {failure["reason"] for failure in json.loads(capsys.readouterr().out)["failed"]} == {"URL too long"}


def test_a_terminal_sees_how_many_modules_are_there_until_all_are(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(getcmd, "leased_node", lambda _flags: contextlib.nullcontext(FakeNode(0, None)))
    monkeypatch.setattr("p2pmods.logs.may_rewrite_lines", lambda: True)
    getcmd.get({}, ["example.com/a@v1.0.0"], as_json=True)
    shown = capsys.readouterr().err.split(CLEAR_LINE)
    assert [text for text in shown if " of " in text] == [f"downloading: {done} of 1 module" for done in range(2)]
    assert not shown[-1].startswith("downloading")
