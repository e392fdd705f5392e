"""Tests that a terminal shows what a command is waiting for."""

from __future__ import annotations

import os
import re
import select
import signal
import subprocess
import sys
import time
from typing import TYPE_CHECKING, Any

import pytest
import trio

from p2pmods.cli import tempdirs
from p2pmods.cli.terminal.status_bar import BottomRow
from simulations import upstream_faults as faults
from tests.cli.runner import p2pmods_in_process
from tests.cli.sandbox import GREET, Sandbox

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.slow, pytest.mark.posix("needs a pseudo-terminal")]
TIMEOUT = 30.0
REQUEST_MOD = (
    "import os, sys, urllib.request as u; u.urlopen(os.environ['GOPROXY'] + '/example.com/greet/@v/v1.0.0.mod')"
)


class TerminalCommand:
    """A `p2pmods` command that runs on a pseudo-terminal."""

    def __init__(self, sandbox: Sandbox, *arguments: str) -> None:
        import pty

        self._primary, secondary = pty.openpty()
        self._output = b""
        self.process = subprocess.Popen(
            [sys.executable, "-m", "p2pmods", *arguments],
            env={**os.environ, **sandbox.env, "TERM": "xterm"},
            cwd=sandbox.home,
            stdin=secondary,
            stdout=secondary,
            stderr=secondary,
            start_new_session=True,
            preexec_fn=_take_terminal,
        )
        os.close(secondary)

    def read_until(self, text: str) -> str:
        """Return the output since the last call, up to and including `text`."""
        deadline = time.monotonic() + TIMEOUT
        while (match := re.search(re.escape(text.encode()), self._output)) is None:
            assert time.monotonic() < deadline, self._output
            if select.select([self._primary], [], [], 0.1)[0]:
                self._output += os.read(self._primary, 4096)
        found, self._output = self._output[: match.end()], self._output[match.end() :]
        return found.decode()

    def interrupt(self) -> int:
        """Send SIGTERM and return the exit status."""
        self.process.send_signal(signal.SIGTERM)
        self.read_until("interrupted")
        status = self.process.wait(TIMEOUT)
        os.close(self._primary)
        return status


def _take_terminal() -> None:
    """Make stdin the controlling terminal, so that this process is in the foreground as if a shell had started it."""
    import fcntl
    import termios

    fcntl.ioctl(0, termios.TIOCSCTTY, 0)


async def test_run_shows_what_its_command_waits_for(sandbox: Sandbox) -> None:
    sandbox.upstream.fault("", faults.hang())
    terminal = TerminalCommand(sandbox, "run", "--", sys.executable, "-c", REQUEST_MOD)
    shown = await trio.to_thread.run_sync(terminal.read_until, f"waiting for {GREET}")
    assert "\x1b[1;23r" in shown, "the last row is reserved"
    assert await trio.to_thread.run_sync(terminal.interrupt) == 128 + signal.SIGTERM


async def test_interrupted_command_is_not_reported_as_failed(sandbox: Sandbox) -> None:
    """The command catches the signal and exits with 1, as `go` does."""
    code = "import signal, sys, time; signal.signal(15, lambda *_: sys.exit(1)); print('ready')\n"
    code += "while True: time.sleep(0.1)"  # One long wait would miss a signal that arrives just before it.
    terminal = TerminalCommand(sandbox, "run", "--", sys.executable, "-c", code)
    await trio.to_thread.run_sync(terminal.read_until, "ready")
    assert await trio.to_thread.run_sync(terminal.interrupt) == 1


async def test_get_shows_its_progress(sandbox: Sandbox) -> None:
    sandbox.upstream.fault(".zip", faults.hang())
    terminal = TerminalCommand(sandbox, "get", str(GREET))
    await trio.to_thread.run_sync(terminal.read_until, "downloading: 0 of 1 module")
    terminal.process.send_signal(signal.SIGTERM)
    assert terminal.process.wait(TIMEOUT) == 128 + signal.SIGTERM


def test_summary_of_a_fresh_run_is_printed_before_its_cache_is_removed(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    remove, seen = tempdirs.remove_tree, []

    def record_and_remove(directory: Path) -> None:
        stderr: Any = sys.stderr
        seen.append(stderr.buffer.getvalue().decode())
        remove(directory)

    monkeypatch.setattr(tempdirs, "remove_tree", record_and_remove)
    env = Sandbox(home).env | {"P2PMODS_UPSTREAM": "off"}
    done = p2pmods_in_process("run", "--fresh", "--", sys.executable, "-c", "", env=env)
    assert seen == [done.err] == ["p2pmods: no modules downloaded\n"]


def test_bottom_row_is_released_to_a_full_screen_program(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    row = BottomRow()
    monkeypatch.setattr("p2pmods.cli.terminal.status_bar._is_terminal_available", lambda: False)
    row.show("waiting")
    assert capfd.readouterr().err == ""
    monkeypatch.setattr("p2pmods.cli.terminal.status_bar._is_terminal_available", lambda: True)
    row.show("waiting")
    assert "waiting" in capfd.readouterr().err
    monkeypatch.setattr("p2pmods.cli.terminal.status_bar._is_terminal_available", lambda: False)
    row.show("still waiting")
    cleared = capfd.readouterr().err
    assert "\x1b[r" in cleared, "the scrolling region is reset"
    assert "waiting" not in cleared
