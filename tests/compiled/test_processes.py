"""Which processes count as go commands."""

from __future__ import annotations

import os
import shutil
import subprocess

import pytest

from p2pmods.api.build_processes import BuildScanner
from tests.cli.world import wait_for

pytestmark = pytest.mark.posix("fork and exec")


def test_a_build_is_reported_once_and_its_fork_never(tmp_path):
    go, scanner = tmp_path / "bin" / "go", BuildScanner({})
    (tmp_path / "pkg" / "tool" / "any_system").mkdir(parents=True)
    go.parent.mkdir()
    shutil.copy(shutil.which("sh"), go)
    (tmp_path / "build").write_text("(echo forked; read line; :); exec cat")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen([go, "build"], cwd=tmp_path, env={"PATH": os.defpath}, **pipes) as started:
        started.stdout.readline()

        def new_builds():
            return [build for build in scanner.scan(is_full=True) if build.program == go]

        [build] = new_builds()
        assert build.process.pid == started.pid
        assert not build.is_ordinary()  # It has no compiler.
        assert new_builds() == []
        started.stdin.write(b"\n")
        wait_for(lambda: not build.is_compiling())
        assert started.poll() is None
