"""Decides when the node may download files that no command is waiting for.

Background downloads compete with the user's builds for the network, the CPU and the disk. So they wait while a build
runs, but only for a limited time, because some machines are always building. They do not start at all while the
network policy forbids them.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.problems import Code, Problem
from p2pmods.config.settings.network_policy import NetworkPolicy, Purpose

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from p2pmods.base.concurrency.foreground import Foreground
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.protocol.directory.limits import SeedLimits

BUSY_START_INTERVAL: Final = 0.5  # seconds between the starts of downloads on a node that is always busy


class CopyGate:
    """Holds back background downloads while the network policy forbids them, and while commands are running."""

    def __init__(
        self,
        network: NetworkPolicy,
        foreground: Foreground,
        meshes: Callable[[], Sequence[Mesh]],
        data: Path,
        limits: SeedLimits,
    ) -> None:
        self._foreground = foreground
        self._network = network
        self._meshes = meshes
        self._data = data
        self._limits = limits
        self._turn = trio.Lock()

    def problem(self, *, for_others: bool) -> Problem | None:
        """Return why nothing may be downloaded now. Copies `for_others` leave more of the disk free."""
        if (problem := self._network.problem(Purpose.COPY)) is not None:
            return problem
        with suppress(OSError):
            disk = shutil.disk_usage(self._data)
            if for_others and disk.free < min(disk.total // 10, self._limits.min_free_bytes):
                return Problem("the disk is nearly full", code=Code.NO_SPACE)
        return None

    def may_link(self) -> bool:
        """Return whether a file from Go's module cache may be kept, even if there is a `problem`."""
        return self._network.allows(Purpose.LINK)

    async def wait_for_builds(self, *, for_others: bool = False) -> None:
        """Wait a limited time while a build is running or, for a copy `for_others`, while many peers are served."""
        await self._network.wait_known()
        with trio.move_on_after(self._limits.max_busy_delay):
            while self._foreground.is_compiling or (for_others and self._has_many_uploads()):  # noqa: ASYNC110 - no event to wait for
                await trio.sleep(self._limits.max_busy_delay / 40)
        await self._foreground.wait_idle()

    async def wait_turn(self, *, for_others: bool) -> Problem | None:
        """Wait until one more download may start, and return `problem`.

        Callers wait one after another, so that a long build lets only a trickle of downloads through.
        """
        async with self._turn:
            await self.wait_for_builds(for_others=for_others)
            if self._foreground.is_busy:
                await trio.sleep(BUSY_START_INTERVAL)
        return self.problem(for_others=for_others)

    def _has_many_uploads(self) -> bool:
        return sum(mesh.sender.statistics().in_flight for mesh in self._meshes()) >= self._limits.busy_uploads
