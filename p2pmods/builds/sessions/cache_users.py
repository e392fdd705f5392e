"""Finds out whether a running `go` command may still read files from the `cache/download` of a module cache.

`go` downloads and unpacks all modules before it starts the program of `go run`, `go test` or `go tool`. Such a
command may then run for days, and no longer counts. Neither does a command that is known to use another cache.
"""

from __future__ import annotations

import os
import re
import sys
from functools import partial
from pathlib import Path
from typing import Final

import psutil

from p2pmods.base.system.inspection import Inspection
from p2pmods.builds.sessions.client_process import is_alive, is_named_go, read_environment, search_processes
from p2pmods.go.gocmd.settings import GoSettings

# A program that `go` has linked is in its work directory, or in the build cache.
_BUILT_PROGRAM: Final = re.compile(r"[/\\](go-build[0-9]+[/\\]b[0-9]+|[0-9a-f]{64}-d)[/\\]")


class CacheUsers:
    """Looks at the running processes. Not thread-safe."""

    def __init__(self) -> None:
        self._last_found: int | None = None  # While that command runs, no other process needs a look.

    def is_in_use(self, cache: Path) -> bool:
        """Return whether a `go` command may be using the module cache in this directory. Blocks."""
        with Inspection():
            if self._last_found is not None and _if_using(cache, self._last_found):
                return True
        self._last_found, is_complete = search_processes(partial(_if_using, cache))
        return self._last_found is not None or not is_complete


def _if_using(cache: Path, pid: int) -> int | None:
    if not is_named_go(pid) or not is_alive(process := psutil.Process(pid)):
        return None
    environment = read_environment(process)
    if environment.get("GO_TELEMETRY_CHILD") == "1":
        return None
    with Inspection():
        if environment and _has_other_cache(pid, environment, cache):
            return None
    return None if _runs_built_program(process) else pid


def _has_other_cache(pid: int, environment: dict[str, str], cache: Path) -> bool:
    if sys.platform == "linux" and not Path(f"/proc/{pid}/root").samefile("/"):
        return False  # A container may have this cache under any name.
    own = GoSettings(environment).downloads().module_cache
    return not (os.path.lexists(own) and cache.samefile(own))


def _runs_built_program(process: psutil.Process) -> bool:
    with Inspection():
        for child in process.children():
            with Inspection():
                if any(map(_BUILT_PROGRAM.search, child.cmdline()[:1])):
                    return True
    return False
