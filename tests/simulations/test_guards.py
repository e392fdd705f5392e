"""The deliberate breaks still apply. Trying them takes too long for the gate, so they could go stale unnoticed."""

from pathlib import Path

from simulations.guards.__main__ import read_breaks

ROOT = Path(__file__).resolve().parents[2]


def test_each_break_matches_the_source_once():
    counts = {item.name: (ROOT / item.file).read_text("utf-8").count(item.old) for item in read_breaks()}
    assert counts
    assert {name: count for name, count in counts.items() if count != 1} == {}


def test_each_break_names_an_existing_test():
    for item in read_breaks():
        file, *names = item.test.partition("[")[0].split("::")
        source = (ROOT / file).read_text("utf-8")
        assert not names or f"def {names[-1]}(" in source, item.name
