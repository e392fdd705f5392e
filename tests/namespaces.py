"""Run `ip`, and check whether network namespaces are available."""

from __future__ import annotations

import os
import secrets
import shutil
import subprocess
import sys


def ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True, capture_output=True)


def skip_reason() -> str:
    """Return why network namespaces are unavailable here, or "" if they work."""
    if sys.platform != "linux" or shutil.which("ip") is None:
        return "needs Linux and iproute2"
    if os.geteuid() != 0:
        return "needs root"
    probe = f"p2pmods-{secrets.token_hex(4)}"
    try:
        ip("netns", "add", probe)
        ip("netns", "delete", probe)
    except subprocess.CalledProcessError as error:
        return f"no network namespaces: {error.stderr.decode()}"
    return ""
