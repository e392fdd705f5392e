"""Keep a real `go` command running until the node has seen it, however slow the machine is."""

from __future__ import annotations

import os
import shutil

from p2pmods.builds.sessions.go_sessions import GoSessions


def path_with_waiting_git(directory, *, succeeds=False):
    """Return a PATH whose `git` first waits for the file that the variable DONE names, if that is set."""
    git = directory / "bin" / "git"
    if not git.exists():
        git.parent.mkdir(exist_ok=True)
        then = f'exec "{shutil.which("git")}" "$@"' if succeeds else "exit 1"
        git.write_text(f'#!/bin/sh\nwhile [ ! -e "${{DONE:-/}}" ]; do sleep 0.05; done\n{then}\n')
        git.chmod(0o755)
    return f"{git.parent}:{os.environ['PATH']}"


def on_recorded(monkeypatch, listener):
    """Call `listener` with each command whose project a node's watcher has recorded."""
    record = GoSessions.record_build

    async def record_and_notify(sessions, command, program):
        is_tool_clone = await record(sessions, command, program)
        listener(command)
        return is_tool_clone

    monkeypatch.setattr(GoSessions, "record_build", record_and_notify)
