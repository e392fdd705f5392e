"""Which processes count as go commands."""

from __future__ import annotations

import shutil
import subprocess

import pytest

from p2pmods.api.who_asks import NewGoProcesses, program_of
from tests.cli.world import wait_for

pytestmark = pytest.mark.posix("fork and exec")


def test_a_go_is_told_once_and_neither_its_fork_nor_what_it_became(tmp_path):
    go, processes = tmp_path / "go", NewGoProcesses()
    shutil.copy(shutil.which("sh"), go)
    script = "(echo forked; read line; :); exec cat"
    with subprocess.Popen([go, "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as started:
        started.stdout.readline()

        def ours():
            return [process for process in processes.look() if program_of(process) == go]

        [process] = ours()
        assert process.pid == started.pid
        assert ours() == []
        started.stdin.write(b"\n")
        wait_for(lambda: program_of(process) is None)
        assert started.poll() is None
