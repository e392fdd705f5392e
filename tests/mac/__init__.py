"""A simulated Mac, on which Linux runs the code that p2pmods has for macOS."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[2]
SITE: Final = Path(__file__).with_name("site")
IS_SIMULATED: Final = sys.platform == "darwin" and os.uname().sysname == "Linux"


def python_path(*, simulate: bool = IS_SIMULATED) -> str:
    """Return the PYTHONPATH with which a new process runs this checkout, by default on the same system."""
    return f"{ROOT}{os.pathsep}{SITE}" if simulate else str(ROOT)
