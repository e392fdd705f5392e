"""Tests that commands tell the user when the upstream is unreachable."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
import trio

from tests.cli.sandbox import GREET, Sandbox
from tests.unresponsive_host import on_linux, unresponsive_listener, url_of

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.slow, pytest.mark.posix("ends the node by a signal")]


@on_linux
@pytest.mark.long
async def test_get_reports_an_outage_early_and_fails_after_the_first_timeout(home: Path) -> None:
    sandbox = Sandbox(home)
    with unresponsive_listener() as dead, trio.fail_after(60):
        project = sandbox.project(GREET)
        result = await sandbox.p2pmods("get", ".", cwd=project, P2PMODS_UPSTREAM=url_of(dead))
    assert result.status == 1
    assert "p2pmods: upstream unreachable, and no peers" in result.err


async def test_upstream_is_not_shown_as_online_before_it_is_contacted(home: Path) -> None:
    sandbox = Sandbox(home)
    async with sandbox.upstream.running():
        with sandbox.node():
            assert "not contacted yet" in (await sandbox.p2pmods("status", "--verbose")).out
            assert "not contacted yet" in (await sandbox.p2pmods("doctor")).out
            assert (await sandbox.p2pmods("get", f"{GREET}")).status == 0
            assert "online" in (await sandbox.p2pmods("status", "--verbose")).out
