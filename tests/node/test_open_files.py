"""A node takes as many open files as it may have, and no more connections than fit into them."""

from __future__ import annotations

import subprocess
import sys

import pytest

from p2pmods.httpd.parser import ServerLimits
from p2pmods.node.open_files import A_COMMIT, APART, commits_for, limits_for

RAISE = """
import resource
from p2pmods.node.open_files import raise_limit
hard = min(1000, resource.getrlimit(resource.RLIMIT_NOFILE)[1])
resource.setrlimit(resource.RLIMIT_NOFILE, (100, hard))
assert raise_limit() == hard == resource.getrlimit(resource.RLIMIT_NOFILE)[0]
"""


@pytest.mark.posix("Windows has no such limit")
def test_the_soft_limit_is_raised_to_the_hard_one() -> None:
    subprocess.run([sys.executable, "-c", RAISE], check=True)


@pytest.mark.parametrize("files", [128, 256, 1024])
def test_connections_and_commits_fit_into_few_files(files: int) -> None:
    limits = limits_for(files)
    idle = limits.connections + limits.leaving + commits_for(files, 96) * A_COMMIT + APART
    assert idle + limits.connections <= files  # half of the connections may fetch at once, with two files each
    assert limits.connections >= 8


def test_where_there_are_enough_files_nothing_is_held_back() -> None:
    assert limits_for(20_000) == ServerLimits()
    assert commits_for(20_000, 96) == 96
