"""How lines look in a terminal of 80 columns, and that nothing changes where there is none."""

from __future__ import annotations

import io

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.cli.commands.peers import human_peers
from p2pmods.cli.terminal.output import FailureLine, shown, wrapped

NODE = "b5wn2tiphpxfhj7gvtykvzxg7yzhj66h34ba4fsvzpjv4chschlq"


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture(autouse=True)
def columns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.delenv("NO_COLOR", raising=False)


def test_a_line_goes_on_below_its_last_column() -> None:
    line = f"        from    peer {NODE}, 2026-11-25 21:24:47"
    assert shown(line, Terminal()).splitlines() == [
        f"        from    peer {NODE},",
        "                2026-11-25 21:24:47",
    ]
    assert shown(line, io.StringIO()) == line


def test_a_sentence_goes_on_a_little_further_in() -> None:
    assert wrapped("  one two three", 10) == ["  one two", "    three"]


def test_what_is_to_be_copied_stays_whole() -> None:
    url = f"http://127.0.0.1:3070/{NODE}{NODE}"
    assert wrapped(f"ready {url} and more", 80) == ["ready", f"  {url}", "  and more"]
    assert wrapped(url, 80) == [url]


@given(st.text("ab  -"), st.integers(5, 40))
def test_wrapping_loses_no_word_and_ends(line: str, width: int) -> None:
    pieces = wrapped(line, width)
    assert " ".join(pieces).split() == line.split()
    assert all(len(piece) <= width or len(piece.split()) <= 2 for piece in pieces)


def test_what_failed_is_red_where_a_terminal_shows_colours(monkeypatch: pytest.MonkeyPatch) -> None:
    line = FailureLine("1 ALARM")
    assert shown(line, Terminal()) == "\x1b[31m1 ALARM\x1b[0m"
    assert shown("1 module", Terminal()) == "1 module"
    assert shown(line, io.StringIO()) == "1 ALARM"
    for name, value in (("NO_COLOR", "1"), ("TERM", "dumb")):
        with monkeypatch.context() as patch:
            patch.setenv(name, value)
            assert shown(line, Terminal()) == "1 ALARM"


def test_the_table_of_peers_fits() -> None:
    counts = {"files": 1201, "bytes": 181_000_000}
    peer = {"node_id": NODE, "name": "adas-thinkpad-x1", "version": "0.1.0", "state": "suspect", "rtt_ms": 1.2}
    peer["address"] = "192.168.1.20:38125"
    mesh = {"state": "on", "swarm": "public", "role": "director", "mdns": True, "offered": 0}
    report = {"mesh": mesh, "peers": [{**peer, "given": counts, "received": counts}]}
    narrow, medium, wide = (human_peers(report, "10.0.0.1:3071", width)[-1] for width in (80, 100, None))
    assert len(narrow) <= 80 < len(medium) <= 100 < len(wide)
    assert "1,201 files" in wide
    assert medium.split()[-5:] == ["181", "MB", "181", "MB", "0.1.0"]
    assert narrow.endswith("181 MB  181 MB")
