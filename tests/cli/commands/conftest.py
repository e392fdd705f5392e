"""Fixtures for the tests that set up whole machines."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from p2pmods.base.errors import UserError
from p2pmods.cli.commands.machine import init
from tests.cli.commands.machines import Machine

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from pathlib import Path

    from tests.cli.sandbox import Sandbox


@pytest.fixture
async def machine(
    sandbox: Sandbox, go_command: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Callable[..., Machine]]:
    """A function that creates a machine. `systemctl` fails there, so its node runs in the background."""
    systemctl = sandbox.home / "bin" / "systemctl"
    systemctl.parent.mkdir()
    systemctl.write_text("#!/bin/sh\nexit 1\n")
    systemctl.chmod(0o700)
    monkeypatch.setenv("PATH", str(systemctl.parent), prepend=os.pathsep)
    machines: list[Machine] = []

    def create(name: str = "ann") -> Machine:
        machines.append(Machine(sandbox, name))
        return machines[-1]

    yield create
    for created in machines:
        with suppress(UserError):
            await created.run("stop")


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Do not wait for teammates, in a test that has none."""
    monkeypatch.setattr(init, "JOIN_TIMEOUT", 0)
