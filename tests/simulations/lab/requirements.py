"""Check whether this machine can run the lab."""

from __future__ import annotations

import os
import shutil

from p2pmods.go.gocmd.run_go import find_go
from simulations.lab.netns import unavailable_reason

GO = find_go(os.environ)


def skip_reason() -> str:
    """Return the reason why no lab can run here, or "" if one can."""
    if GO is None:
        return "no go command"
    if missing := [tool for tool in ("ip", "tc", "unshare", "hostname") if shutil.which(tool) is None]:
        return f"no {missing[0]} command"
    return unavailable_reason() or ""
