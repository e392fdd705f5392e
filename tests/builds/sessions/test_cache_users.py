"""A real `go` command counts as a user of its own module cache, until it has started the user's program."""

from __future__ import annotations

import os
import subprocess

import psutil
import pytest

from p2pmods.builds.sessions.cache_users import CacheUsers
from tests.builds.projects.samples import write_files
from tests.go_commands import go_env, link_to_go

pytestmark = [pytest.mark.go, pytest.mark.slow, pytest.mark.posix("a named pipe")]

WAIT = 'os.ReadFile("pipe")'
FILES = {
    "go.mod": "module example.com/server\n\ngo 1.21\n",
    "main.go": f'package main\n\nimport "os"\n\nfunc main() {{ {WAIT} }}\n',
    "main_test.go": f'package main\n\nimport ("os"; "testing")\n\nfunc TestWait(*testing.T) {{ {WAIT} }}\n',
}


@pytest.mark.parametrize(
    ("line", "name", "is_in_use"),
    [
        ("list -overlay pipe", "mod", True),
        ("run -overlay pipe .", "mod", True),
        ("list -overlay pipe", "link", True),
        ("list -overlay pipe", "other", False),
        ("run .", "mod", False),
        ("test -vet=off -count=1 .", "mod", False),
    ],
)
def test_a_command_counts_while_it_may_load_modules(tmp_path, monkeypatch, line, name, is_in_use):
    write_files(tmp_path, FILES)
    cache = tmp_path / "mod"
    cache.mkdir()
    (tmp_path / "link").symlink_to(cache)
    os.mkfifo(tmp_path / "pipe")
    program = link_to_go(tmp_path / "go")
    variables = {"GOENV": "off", "HOME": str(tmp_path), "GOCACHE": go_env(program, "GOCACHE"), "CGO_ENABLED": "0"}
    variables |= {"GOMODCACHE": str(tmp_path / name), "GOPROXY": "off", "GOTOOLCHAIN": "local"}
    users = CacheUsers()
    with subprocess.Popen([program, *line.split()], env=variables, cwd=tmp_path) as process:
        monkeypatch.setattr(psutil, "pids", lambda: [process.pid])  # Other tests run `go` too.
        with (tmp_path / "pipe").open("w"):  # The reader waits for as long as the pipe is open.
            assert users.is_in_use(cache) == is_in_use
            monkeypatch.setattr(psutil, "pids", list)  # A command that was found needs no second search.
            assert users.is_in_use(cache) == is_in_use
    assert not users.is_in_use(cache)


def test_a_failed_look_at_the_processes_counts_as_a_use(tmp_path, monkeypatch):
    def fail():
        raise OSError("too many open files")

    monkeypatch.setattr(psutil, "pids", fail)
    assert CacheUsers().is_in_use(tmp_path)
