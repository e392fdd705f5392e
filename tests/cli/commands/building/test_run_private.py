"""Without a team, `run` sends `go` to the node for private modules only if it needs the node's copies."""

from __future__ import annotations

import sys

import pytest

from tests.cli.sandbox import COLOR

pytestmark = [pytest.mark.slow, pytest.mark.go]
PRIVATE = {"GOPRIVATE": COLOR.path, "GOVCS": "*:off", "HTTPS_PROXY": "http://127.0.0.1:9"}
WRAPPER = [sys.executable, "-c", "import subprocess, sys; subprocess.run(sys.argv[1:])"]


async def test_run_uses_a_private_copy_that_the_module_cache_lacks(sandbox):
    project = sandbox.project(COLOR)

    async def no_proxy(*wrapper):
        result = await sandbox.p2pmods("run", "--", *wrapper, "go", "env", "GONOPROXY", cwd=project, **PRIVATE)
        return result.out.strip()

    with sandbox.node(P2PMODS_REPLICATE="off"):
        assert await no_proxy() == COLOR.path  # The node has no copy yet.
        assert (await sandbox.p2pmods("run", "--fresh", "--", "go", "mod", "download", cwd=project)).status == 0
        assert await no_proxy(*WRAPPER) == COLOR.path  # The wrapper could set GOPROXY.
        result = await sandbox.p2pmods("run", "--", "go", "mod", "download", cwd=project, **PRIVATE)
        assert result.status == 0, result.err
        assert await no_proxy() == COLOR.path  # Go's module cache has everything now.
