"""The log is readable text on a terminal and JSON elsewhere, and escapes control characters in both."""

from __future__ import annotations

import errno
import io
import json
from types import SimpleNamespace
from typing import TYPE_CHECKING, cast

import pytest
import structlog
import trio
import trio.testing

from p2pmods.base.concurrency.supervision import error_boundary
from p2pmods.base.logs import CLEAR_LINE, configure_logs, escape_values, may_rewrite_lines
from p2pmods.cli.report.live_status import show_live_status
from p2pmods.go.gomod.info import parse_info

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.node.handle import Node


class Stream(io.StringIO):
    """A fake stderr that can claim to be a terminal."""

    def __init__(self, *, is_terminal: bool) -> None:
        super().__init__()
        self._is_terminal = is_terminal

    def isatty(self) -> bool:
        return self._is_terminal


@pytest.fixture(autouse=True)
def _restore_logging() -> Iterator[None]:
    before = structlog.get_config()
    yield
    structlog.configure(**before)


def logged(monkeypatch: pytest.MonkeyPatch, *, is_terminal: bool) -> str:
    stream = Stream(is_terminal=is_terminal)
    monkeypatch.setattr("sys.stderr", stream)
    configure_logs()
    structlog.get_logger().warning("something came", of="a\x1b[2Jpeer")
    return stream.getvalue()


def test_the_log_is_json_when_stderr_is_not_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    line = json.loads(logged(monkeypatch, is_terminal=False))
    assert (line["event"], line["level"], line["of"]) == ("something came", "warning", "a\\x1b[2Jpeer")


def test_a_hint_in_a_logged_error_stays_on_the_same_line() -> None:
    event = escape_values(None, "warning", {"reason": "the file is corrupt\nhint: delete it"})
    assert event["reason"] == "the file is corrupt; hint: delete it"


def test_a_log_line_replaces_the_live_status_line_on_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("NO_COLOR", raising=False)
    monkeypatch.setenv("TERM", "xterm")
    text = logged(monkeypatch, is_terminal=True)
    assert text.startswith(CLEAR_LINE)
    assert text.endswith("\n")
    assert "something came" in text
    assert "\x1b[2J" not in text


def test_no_color_is_respected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NO_COLOR", "1")
    monkeypatch.setenv("TERM", "xterm")
    text = logged(monkeypatch, is_terminal=True)
    assert "\x1b" not in text.removeprefix(CLEAR_LINE)


def test_a_dumb_terminal_gets_no_escape_sequences(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("NO_COLOR", raising=False)
    monkeypatch.setenv("TERM", "dumb")
    text = logged(monkeypatch, is_terminal=True)
    assert "something came" in text
    assert "\x1b" not in text
    assert "\r" not in text
    assert not may_rewrite_lines()


@pytest.mark.parametrize("is_terminal", [True, False])
def test_an_internal_error_is_one_line_on_a_terminal_and_has_a_traceback_elsewhere(
    monkeypatch: pytest.MonkeyPatch, internal_errors: list[str], *, is_terminal: bool
) -> None:
    stream = Stream(is_terminal=is_terminal)
    monkeypatch.setattr("sys.stderr", stream)
    configure_logs()
    with error_boundary("a request"):
        parse_info(None)  # type: ignore[arg-type]
    text = stream.getvalue()
    assert text.count("\n") == 1
    assert "gomod/info.py:" in text
    assert ("Traceback" in text) is not is_terminal
    assert internal_errors


class BrokenStream(Stream):
    """A stream on a full disk, or a terminal or pipe that has been closed."""

    def write(self, _text: str) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    def flush(self) -> None:
        raise OSError(errno.EIO, "Input/output error")


@pytest.mark.parametrize("is_terminal", [True, False])
def test_logging_to_a_broken_stream_does_not_raise(monkeypatch: pytest.MonkeyPatch, *, is_terminal: bool) -> None:
    monkeypatch.setattr("sys.stderr", BrokenStream(is_terminal=is_terminal))
    configure_logs()
    structlog.get_logger().warning("a file was passed on but not kept")


async def test_a_broken_terminal_does_not_stop_the_live_status_line(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    node = SimpleNamespace(commands=SimpleNamespace(status=lambda: None, count_held=trio.lowlevel.checkpoint))
    monkeypatch.setattr("p2pmods.cli.report.live_status.status_line", lambda _status, _width: "1 module held")
    monkeypatch.setattr("sys.stderr", BrokenStream(is_terminal=True))
    with trio.move_on_after(3) as scope:
        await show_live_status(cast("Node", node))
    assert scope.cancelled_caught
