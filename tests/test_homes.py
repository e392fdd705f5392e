"""The default module cache of a test is a temporary one."""

import os
import subprocess
from pathlib import Path

import pytest

from p2pmods.go.gocmd.settings import GoSettings


@pytest.mark.go
def test_go_uses_a_temporary_module_cache(tmp_path_factory):
    environ = {name: value for name, value in os.environ.items() if not name.startswith("GO")}
    cache = subprocess.check_output(["go", "env", "GOMODCACHE"], env=environ, text=True)
    assert Path(cache.strip()).is_relative_to(tmp_path_factory.getbasetemp())


@pytest.mark.posix("has a user database")
def test_a_node_without_an_environment_uses_a_temporary_module_cache(tmp_path_factory, monkeypatch):
    monkeypatch.undo()
    cache = GoSettings({}).emulate_go_env()["GOMODCACHE"]
    assert Path(cache).is_relative_to(tmp_path_factory.getbasetemp())
