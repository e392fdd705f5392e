"""Fixtures for the tests that set up whole machines."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from p2pmods.base.errors import UserError
from p2pmods.cli.commands.machine import init
from tests.cli.commands.machines import Machine
from tests.service_managers import disable_service_managers

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from pathlib import Path

    from tests.cli.sandbox import Sandbox


@pytest.fixture
async def machine(
    sandbox: Sandbox, go_command: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Callable[..., Machine]]:
    """A function that creates a machine. It has no service manager, so its node runs in the background."""
    programs = sandbox.home / "bin"
    disable_service_managers(programs)
    monkeypatch.setenv("PATH", str(programs), prepend=os.pathsep)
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
