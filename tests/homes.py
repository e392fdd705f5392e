"""A substitute for the developer's home directory, so that no test reads or fills the real module cache.

Setting GOMODCACHE would not be enough, because many tests drop Go's variables or give a node an empty environment.
"""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.go.gocmd import settings

if TYPE_CHECKING:
    import pytest

_CONFIG: Final = "Library/Application Support" if sys.platform == "darwin" else ".config"
_CACHES: Final = "Library/Caches" if sys.platform == "darwin" else ".cache"


def create_home(home: Path) -> Path:
    """Set up Go in `home`. It shares the real build cache, which has the compiled standard library."""
    config = home / _CONFIG / "go"
    (config / "telemetry").mkdir(parents=True)
    (config / "telemetry/mode").write_text("off")
    (config / "env").write_text("GOFLAGS=-buildvcs=false\nGOTOOLCHAIN=local\n")
    caches = Path.home() / _CACHES
    if os.name == "posix" and caches.is_dir():
        (home / _CACHES).symlink_to(caches)
    return home


def use_home(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Redirect everything from which `go` and p2pmods derive the module cache."""
    for name in "GOMODCACHE", "GOPATH", "GOENV", "XDG_CONFIG_HOME":
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", str(home))
    if os.name == "nt":
        monkeypatch.setenv("USERPROFILE", str(home))
        monkeypatch.setenv("APPDATA", str(home / _CONFIG))
    else:
        monkeypatch.setattr(settings, "passwd_home", lambda: str(home))


def delete_gopath(home: Path) -> None:
    """Delete what a test has downloaded. `go` makes the directories of modules read-only."""
    gopath = home / "go"
    if gopath.exists():
        for path in gopath.rglob("*"):
            path.chmod(0o700)
        shutil.rmtree(gopath)
