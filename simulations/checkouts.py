"""Copies the checkout, so that code can be broken on purpose, and builds the command that tests such a copy."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[1]
_COPIED: Final = ("p2pmods", "tests", "simulations", "docs")


def copy_checkout(target: Path) -> None:
    """Copy everything that the tests need into the existing directory `target`."""
    shutil.copy(ROOT / "pyproject.toml", target)
    for name in _COPIED:
        shutil.copytree(ROOT / name, target / name)


def pytest_command(temporary: Path, *arguments: str) -> list[str]:
    """Return the command that runs the given tests, even slow ones, with their files in `temporary`."""
    options = ["-q", "--tb=short", "-m", "not live", f"--basetemp={temporary}/t"]
    return [sys.executable, "-m", "pytest", *options, *arguments]
