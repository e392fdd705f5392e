"""A node raises its limit on open files, and accepts no more connections than fit within it."""

from __future__ import annotations

import subprocess
import sys

import pytest

from p2pmods.base.httpd.parser import ServerLimits
from p2pmods.node.open_files import FILES_PER_COMMIT, RESERVED_FILES, max_pending_commits, server_limits

RAISE = """
import resource
from p2pmods.node.open_files import raise_limit
hard = min(1000, resource.getrlimit(resource.RLIMIT_NOFILE)[1])
resource.setrlimit(resource.RLIMIT_NOFILE, (100, hard))
assert raise_limit() == hard == resource.getrlimit(resource.RLIMIT_NOFILE)[0]
"""


@pytest.mark.posix("Windows has no such limit")
def test_soft_limit_is_raised_to_the_hard_limit() -> None:
    subprocess.run([sys.executable, "-c", RAISE], check=True)


@pytest.mark.parametrize("files", [128, 256, 1024])
def test_connections_and_commits_fit_within_a_low_limit(files: int) -> None:
    limits = server_limits(files)
    idle = (
        limits.max_connections
        + limits.max_surplus_connections
        + max_pending_commits(files, 96) * FILES_PER_COMMIT
        + RESERVED_FILES
    )
    assert (
        idle + limits.max_connections <= files
    )  # half of the connections may be downloading, with two more files each
    assert limits.max_connections >= 8


def test_high_limit_leaves_the_defaults_unchanged() -> None:
    assert server_limits(20_000) == ServerLimits()
    assert max_pending_commits(20_000, 96) == 96
