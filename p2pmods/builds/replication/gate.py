"""Decides when the node may download files that no command is waiting for."""

from __future__ import annotations

import math
import shutil
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.problems import Code, Problem

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from p2pmods.mesh.mesh import Mesh
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.protocol.directory.limits import SeedLimits
    from p2pmods.proxy.maintenance.disk_limit import DiskLimiter

_SIZE_CHECK_INTERVAL: Final = 0.5  # seconds; computing the store's size takes longer than copying a `.mod` file


class CopyGate:
    """Background downloads stop for the reasons that stop uploads, and for lack of space. They yield to builds.

    `policy` returns the node's current sharing policy. The owner sets `is_building`.
    """

    def __init__(
        self,
        policy: Callable[[], SharingPolicy],
        meshes: Callable[[], Sequence[Mesh]],
        disk_limiter: DiskLimiter,
        data: Path,
        limits: SeedLimits,
    ) -> None:
        self.is_building: Callable[[], bool] = lambda: False
        self._policy = policy
        self._meshes = meshes
        self._disk_limiter = disk_limiter
        self._data = data
        self._limits = limits
        self._turn = trio.Lock()
        self._full_reason: str | None = None
        self._checked_at = -math.inf

    def problem(self, *, for_others: bool) -> Problem | None:
        """Return why nothing may be downloaded now. Copies `for_others` leave more of the disk free."""
        policy = self._policy()
        if not policy.is_uploading:
            return Problem(f"uploads are off ({policy.suspend_reason or 'paused'})")
        if policy.is_metered:  # With `upload_limit`, uploads may be on even so.
            return Problem("the connection is metered", code=Code.METERED)
        if self._full_reason is not None or trio.current_time() >= self._checked_at + _SIZE_CHECK_INTERVAL:
            self._full_reason, self._checked_at = self._disk_limiter.full_reason(), trio.current_time()
        if self._full_reason is not None:
            return Problem(self._full_reason, code=Code.NO_SPACE)
        with suppress(OSError):
            disk = shutil.disk_usage(self._data)
            if for_others and disk.free < min(disk.total // 10, self._limits.min_free_bytes):
                return Problem("the disk is nearly full", code=Code.NO_SPACE)
        return None

    async def wait_idle(self, *, for_others: bool = False) -> None:
        """Wait a limited time while a build is running or, for a copy `for_others`, while many peers are served."""
        await self._policy().metered_known.wait()
        with trio.move_on_after(self._limits.max_busy_delay):
            while self.is_building() or (for_others and self._uploads_in_flight() >= self._limits.busy_uploads):  # noqa: ASYNC110 - no event to wait for
                await trio.sleep(self._limits.max_busy_delay / 40)

    async def wait_turn(self, *, for_others: bool) -> Problem | None:
        """Wait until one more download may start, and return `problem`.

        Callers wait one after another, so that a long build lets only a trickle of downloads through.
        """
        async with self._turn:
            await self.wait_idle(for_others=for_others)
        return self.problem(for_others=for_others)

    def _uploads_in_flight(self) -> int:
        return sum(mesh.sender.statistics().in_flight for mesh in self._meshes())
