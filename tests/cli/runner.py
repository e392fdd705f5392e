"""Run `p2pmods` as a user does: in a separate process, or in this one where that makes no difference."""

from __future__ import annotations

import io
import os
import subprocess
import sys
from contextlib import redirect_stderr, redirect_stdout
from dataclasses import dataclass
from typing import TYPE_CHECKING

import pytest

from p2pmods.base.system.programs import invocation
from p2pmods.cli.main import run

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

COMMAND_TIMEOUT = 60.0


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The exit status and output of a finished command."""

    status: int
    out: str
    err: str


def p2pmods(*arguments: str | Path, env: Mapping[str, str] | None = None, cwd: Path | None = None) -> CommandResult:
    """Run `python -m p2pmods arguments…` to completion, with `env` added to this process's environment."""
    done = subprocess.run(
        [sys.executable, "-m", "p2pmods", *map(str, arguments)],
        env={**os.environ, **(env or {})},
        cwd=cwd,
        capture_output=True,
        encoding="utf-8",
        stdin=subprocess.DEVNULL,
        timeout=COMMAND_TIMEOUT,
        check=False,
    )
    return CommandResult(done.returncode, done.stdout, done.stderr)


def p2pmods_in_process(
    *arguments: str | Path, env: Mapping[str, str] | None = None, cwd: Path | None = None
) -> CommandResult:
    """Run a command in this process, because starting Python takes longer than most commands do.

    This suits all tests but those of signals, terminals and a running `up`. Any thread may call it, but only one at
    a time.
    """
    out, err = (io.TextIOWrapper(io.BytesIO(), "utf-8", newline="\n", write_through=True) for _ in range(2))
    with pytest.MonkeyPatch.context() as patch, redirect_stdout(out), redirect_stderr(err):
        for name, value in (env or {}).items():
            patch.setenv(name, value)
        if cwd is not None:
            patch.chdir(cwd)
        patch.setattr("p2pmods.cli.commands.building.run.execute", _execute_and_capture)
        status = run([str(argument) for argument in arguments])
    out_text, err_text = (stream.buffer.getvalue().decode() for stream in (out, err))  # type: ignore[attr-defined]
    return CommandResult(status, out_text, err_text)


def _execute_and_capture(program: str, command: Sequence[str], environ: Mapping[str, str], _on_signal: object) -> int:
    """Run the command of `p2pmods run` with the redirected streams. Only the main thread could forward signals."""
    done = subprocess.run(
        invocation([program, *command[1:]], environ),
        env=environ,
        capture_output=True,
        stdin=subprocess.DEVNULL,
        timeout=COMMAND_TIMEOUT,
        check=False,
    )
    for stream, output in ((sys.stdout, done.stdout), (sys.stderr, done.stderr)):
        stream.write(output.decode().replace(os.linesep, "\n"))
    return done.returncode


class FakeTerminal(io.StringIO):
    """A text stream that claims to be a terminal."""

    def isatty(self) -> bool:
        return True


def answer(monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    """Type `text` at the prompts of the next commands in this process."""
    monkeypatch.setattr(sys, "stdin", FakeTerminal(text))


def is_one_error(text: str) -> bool:
    """Return whether `text` is a single line, optionally followed by one `hint:` line."""
    lines = text.splitlines()
    return len(lines) == 1 or (len(lines) == 2 and lines[1].startswith("hint: "))
