"""Tests for `p2pmods alarms`, mostly on the store of a node that is not running."""

from __future__ import annotations

import itertools
import json
import sys
from typing import TYPE_CHECKING, Any
from unittest.mock import ANY

import pytest

from p2pmods.base.errors import StoreError
from p2pmods.cli.client.control_api import NodeRefused
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.proxy.alarms.raising import Alarms, ChecksumMismatch, UnprovenDeliveries
from p2pmods.store.alarms import AlarmRecords
from p2pmods.store.trust.evidence import Source, SourceKind, SumdbProof
from p2pmods.store.types import Alarm
from tests.cli.reports import is_one_error, row, squeezed
from tests.cli.runner import CommandResult, p2pmods_in_process
from tests.store.opening import open_store

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from p2pmods.store.store import Store

WIDGET = ModuleVersion("example.org/acme/widget", "v1.0.0")
OTHER = ModuleVersion("example.org/acme/other", "v2.0.0+incompatible")
EXPECTED_HASH, ACTUAL_HASH = f"h1:{'A' * 43}=", f"h1:{'B' * 43}="
HOSTILE = "\x1b[2J\u202e/go.sum"  # Clears the screen and reverses the text direction.


@pytest.fixture
def data(home: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("P2PMODS_DATA", str(home / "data"))
    return home / "data"


def change_store(data: Path, *steps: Callable[[Store], object]) -> None:
    store = open_store(data)
    for step in steps:
        step(store)
    store.close()


def tampered(module: ModuleVersion, source: str = "https://mirror.example", *clients: str) -> Callable[[Store], None]:
    """Return a step that raises an alarm for a tampered zip of `module` from `source` that `clients` received."""

    def step(store: Store) -> None:
        key = FileKey(module, FileKind.ZIP)
        receivers = UnprovenDeliveries(lambda: 1e9)
        for client in clients:
            receivers.record(key, client)
        proof = SumdbProof("sum.example", 942, 71_999_284)
        found = ChecksumMismatch(key, EXPECTED_HASH, ACTUAL_HASH, proof, Source(SourceKind.UPSTREAM, source, 1e9))
        Alarms(store, receivers).checksum_mismatch(found, b"evil")

    return step


def alarms(*arguments: str) -> CommandResult:
    return p2pmods_in_process("alarms", *arguments)


def listed() -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = json.loads(alarms("--json").out)["alarms"]
    return found


def test_no_alarms_prints_one_line(data: Path) -> None:
    for _ in range(2):
        assert alarms() == CommandResult(0, "No alarms.\n", "")
        assert alarms("clear", "--all") == CommandResult(0, "No alarms.\n", "")
        assert listed() == []
        change_store(data)


def test_list_has_a_row_and_a_hint_per_alarm_with_the_newest_last(data: Path) -> None:
    change_store(data, tampered(WIDGET), tampered(OTHER, "https://mirror.example", "127.0.0.1"))
    head, first, first_hint, second, second_hint = squeezed(alarms().out).splitlines()
    assert head.startswith("ID ")
    assert [alarm["short"] for alarm in listed()] == [first.split()[0], second.split()[0]]
    assert f"checksum mismatch for {WIDGET}.zip from https://mirror.example" in first
    assert first_hint.startswith("hint: do not use that source")
    assert f"{OTHER}.zip" in second
    assert "go.sum" in second_hint
    assert "served to 127.0.0.1" in second_hint


def test_show_prints_hashes_record_source_clients_and_evidence(data: Path) -> None:
    change_store(data, tampered(WIDGET, "https://mirror.example", "127.0.0.1", "/src/go.sum"))
    [alarm] = listed()
    output = squeezed(alarms("show", alarm["short"][:4]).out)
    for part in (
        f"Expected hash {EXPECTED_HASH}",
        "sum.example (record 942, tree size 71,999,284)",
        f"Actual hash {ACTUAL_HASH}",
        "Source upstream https://mirror.example, 2001-",
        "Served to 127.0.0.1, 2001-",
        "/src/go.sum, 2001-",
        str(data / "evidence" / alarm["evidence"]),
        f"p2pmods alarms clear {alarm['short']}",
    ):
        assert part in output
    assert json.loads(alarms("show", alarm["id"], "--json").out) == alarm


@pytest.mark.slow
def test_control_characters_in_untrusted_text_are_escaped(data: Path) -> None:
    change_store(
        data,
        tampered(WIDGET, f"https://{HOSTILE}", HOSTILE),
        lambda store: store.alarms.raise_alarm(HOSTILE, HOSTILE),
    )
    result = [alarms(), alarms("--json"), alarms("show", HOSTILE), alarms("show", f"x{HOSTILE}"), alarms(HOSTILE)]
    result += [alarms("show", alarm["short"]) for alarm in listed()]
    result.append(alarms("clear", *(alarm["short"] for alarm in listed())))
    for invocation in result:
        assert invocation.out + invocation.err
        assert not {"\x1b", "\u202e"} & set(invocation.out + invocation.err)


@pytest.mark.slow
def test_damaged_evidence_does_not_hide_the_alarm(data: Path) -> None:
    change_store(data, tampered(WIDGET))
    [alarm] = listed()
    path = data / "evidence" / alarm["evidence"] / "evidence.json"
    endless = path.read_text() + " " * (2 << 20)
    for text in ("[]", '{"by": 5, "source": {}}', "[" * 100_000, endless, None):
        path.unlink() if text is None else path.write_text(text)
        assert listed() == [alarm | {"facts": None, "what": ANY, "advice": ANY}]
        assert str(WIDGET) in alarms().out
        output = alarms("show", alarm["short"]).out
        assert EXPECTED_HASH in output
        assert ACTUAL_HASH in output


def test_alarm_is_raised_even_if_the_evidence_cannot_be_saved(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> None:
        raise StoreError("the disk is full")

    monkeypatch.setattr(AlarmRecords, "save_conflict", full)
    change_store(data, tampered(WIDGET))
    [alarm] = listed()
    output = alarms("show", alarm["short"]).out
    assert row(output, "Evidence") == "could not be saved"
    assert ACTUAL_HASH in output


@pytest.mark.slow
def test_cleared_alarms_stay_cleared_after_the_index_is_lost(data: Path) -> None:
    change_store(
        data, tampered(WIDGET), tampered(OTHER), lambda store: store.poison(FileKey(WIDGET, FileKind.ZIP), "two")
    )
    evidence = sorted((data / "evidence").rglob("*"))
    target = next(alarm for alarm in listed() if str(OTHER) in alarm["id"])
    assert alarms("clear", target["short"]).status == 0
    assert len(listed()) == 2
    (data / "index.sqlite").unlink()
    assert len(listed()) == 2
    result = alarms("clear", "--all")
    assert (result.status, result.err) == (0, "")
    assert f"{WIDGET} can be served again" in result.out
    (data / "index.sqlite").unlink()
    assert listed() == []
    assert json.loads(p2pmods_in_process("status", "--json").out)["alarms"] == []
    assert sorted((data / "evidence").rglob("*")) == evidence
    change_store(data, lambda store: store.check_allowed(WIDGET))


def colliding_ids() -> tuple[str, str, str]:
    """Return four hex digits, and the names of two alarms whose short IDs start with them."""
    seen: dict[str, str] = {}
    for name in map(str, itertools.count()):
        start = Alarm(name, 0, "", None, acknowledged=False).short_id[:4]
        if start in seen:
            return start, seen[start], name
        seen[start] = name
    raise AssertionError("unreachable")


@pytest.mark.slow
def test_an_unknown_or_ambiguous_id_clears_nothing(data: Path) -> None:
    start, first, other = colliding_ids()
    change_store(
        data,
        lambda store: store.alarms.raise_alarm(first, "look"),
        lambda store: store.alarms.raise_alarm(other, "look"),
    )
    good = listed()[0]["short"]
    for bad, output in (
        ("01234567", "no alarm with ID"),
        ("", "no alarm with ID"),
        (good[:3], "no alarm with ID"),
        (start, "matches 2 alarms"),
    ):
        result = alarms("clear", good, bad)
        assert (result.status, result.out, is_one_error(result.err)) == (1, "", True)
        assert output in result.err
        assert len(listed()) == 2
    assert alarms("clear").status == alarms("clear", good, "--all").status == alarms(good).status == 2


def test_an_alarm_may_be_cleared_twice(data: Path) -> None:
    change_store(data, tampered(WIDGET), lambda store: store.poison(FileKey(WIDGET, FileKind.ZIP), "two"))
    ids = [alarm["short"] for alarm in listed()]
    assert "Cleared 2 alarms" in alarms("clear", *ids, *ids).out
    again = alarms("clear", *ids)
    assert again == CommandResult(0, "".join(f"Alarm {short_id} was already cleared.\n" for short_id in ids), "")
    assert row(shown := alarms("show", ids[0]).out, "Status") == "cleared"
    assert "hint:" not in shown


@pytest.mark.parametrize(("answer", "remaining"), [("y\n", 0), ("n\n", 2), ("\n", 2), ("", 2)])
def test_clear_all_asks_for_confirmation_on_a_terminal(
    data: Path, monkeypatch: pytest.MonkeyPatch, answer: str, remaining: int
) -> None:
    change_store(data, tampered(WIDGET), lambda store: store.poison(FileKey(WIDGET, FileKind.ZIP), "two"))
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True, raising=False)
    monkeypatch.setattr(sys.stdin, "readline", lambda: answer, raising=False)
    result = alarms("clear", "--all")
    assert result.err.startswith("Clear 2 alarms and serve 1 quarantined version again? [y/N] ")
    assert (result.status, len(listed())) == (1 if remaining else 0, remaining)


def test_freeze_alarm_can_be_cleared_only_after_the_freeze_is_lifted(data: Path) -> None:
    frozen = data / "sumdb" / "sum.example" / "frozen.json"
    change_store(
        data,
        tampered(WIDGET),
        lambda store: store.alarms.raise_alarm("sumdb:sum.example", "a fork", "a-ours.note, b"),
    )
    frozen.parent.mkdir()
    frozen.write_text("{}")
    result = alarms("clear", "--all")
    assert result.status == 1
    assert "Cleared 1 alarm." in result.out
    assert "p2pmods alarms unfreeze" in result.err
    [alarm] = listed()
    output = alarms("show", alarm["short"]).out
    assert "p2pmods alarms unfreeze" in output
    assert "unfreeze --trust conflicting" in output
    frozen.unlink()
    assert alarms("clear", alarm["short"]).status == 0
    assert listed() == []


@pytest.mark.slow
def test_a_thousand_alarms_are_listed_and_cleared(data: Path) -> None:
    change_store(
        data, *(lambda store, n=n: store.alarms.raise_alarm(f"hash:{WIDGET}.zip:h1:{n}", "look") for n in range(1000))
    )
    ids = [alarm["short"] for alarm in listed()]
    assert alarms().out.count(str(WIDGET)) == 1000
    assert "Cleared 999 alarms" in alarms("clear", *ids[1:]).out
    assert [alarm["short"] for alarm in listed()] == ids[:1]


def test_node_that_is_too_old_gives_one_error(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    class OlderNode:
        pid = 4711

        def get(self, *_: object) -> None:
            raise NodeRefused(404, "the control API has no GET alarms")

        post = get

    change_store(data)
    monkeypatch.setattr("p2pmods.cli.client.node_or_disk.find_node", lambda _: OlderNode())
    for arguments in ((), ("show", "x"), ("clear", "x"), ("clear", "--all")):
        result = alarms(*arguments)
        assert (result.status, result.out, is_one_error(result.err)) == (1, "", True)
        assert "process 4711" in result.err
        assert "restart the node" in result.err


def test_flags_may_precede_the_subcommand(data: Path, home: Path) -> None:
    change_store(home / "elsewhere", tampered(WIDGET))
    report = json.loads(alarms("--data", str(home / "elsewhere"), "--json", "clear", "--all").out)
    assert len(report["cleared"]) == 1
