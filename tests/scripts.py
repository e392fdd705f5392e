"""Create small helper programs that run on every platform."""

from __future__ import annotations

import os
import shutil
import sys
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from pathlib import Path


def script(path: Path, code: str) -> Path:
    """Create an executable at `path` that runs the given Python code, and return its path. On Windows it is a .cmd
    file.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    source = path.with_name(f"{path.name}.source")
    source.write_text(f"import json, os, sys\n{code}\n", "utf-8")
    if os.name == "nt":
        path = path.with_name(f"{path.name}.cmd")
        path.write_text(f'@"{sys.executable}" -IS "%~dpn0.source" %*\n@exit /b %errorlevel%\n')
    else:
        path.write_text(f"#!/bin/sh\nexec '{sys.executable}' -IS '{source}' \"$@\"\n")
        path.chmod(0o700)
    return path


def require_git() -> None:
    if shutil.which("git") is None:
        pytest.skip("no git command")
