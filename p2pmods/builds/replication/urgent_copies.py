"""Copies the private files of a working tree from teammates, as soon as Go's module cache needs them.

The keeper would fetch the same files, but only when no command is running. While the Git host is down, those commands
are the ones that fail for lack of the files. Each file gets one urgent attempt, and the keeper makes all later ones.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.request_context import FetchPurpose
from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.errors import P2pmodsError
from p2pmods.proxy.fetch.request import FetchRequest

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.replication.copier import Copier
    from p2pmods.builds.replication.gate import CopyGate
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.config.values.private_lists import PrivateLists
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.protocol.replication.needs import Need

MAX_IN_FLIGHT: Final = 8  # files


class UrgentCopies:
    """Asks teammates for what the filler lacks. There is no `copier` if the node does not use peers."""

    def __init__(self, copier: Copier | None, gate: CopyGate, privacy: Privacy, limits: ProjectLimits) -> None:
        self._copier = copier
        self._gate = gate
        self._privacy = privacy
        self._limits = limits
        self._wanted: Mapping[Need, tuple[PrivateLists, ...]] = {}
        self._queue: deque[Need] = deque()
        self._idle_workers = trio.lowlevel.ParkingLot()
        self._asked_at: dict[ModuleVersion, float] = {}  # when the team was asked for each missing `.info` file

    def request(self, wanted: Mapping[Need, tuple[PrivateLists, ...]]) -> None:
        """Replace the wanted files, each with the patterns of a project that needs it, and queue the new ones."""
        new = [need for need in wanted if need not in self._wanted]
        self._queue.extendleft(reversed(new))
        self._wanted = wanted
        self._idle_workers.unpark(count=len(new))

    async def run(self, on_arrival: Callable[[], None]) -> None:
        """Copy the queued files until canceled."""
        async with open_tasks() as tasks:
            for _ in range(MAX_IN_FLIGHT):
                tasks.start_soon(self._work, on_arrival)

    async def _work(self, on_arrival: Callable[[], None]) -> None:
        while True:
            while not self._queue:
                await self._idle_workers.park()
            with suppress(P2pmodsError):
                if await self._copy(self._queue.popleft()):
                    on_arrival()

    async def _copy(self, need: Need) -> bool:
        await trio.lowlevel.checkpoint()
        if self._copier is None or need not in self._wanted or self._is_suspended():
            return False
        decision = self._privacy.for_project(self._wanted[need], need.path)
        if not decision.is_allowed or self._privacy.is_withheld(need.path):
            return False
        with FetchRequest(need.key, need.h1, purpose=FetchPurpose.BACKGROUND, privacy=decision).applied():
            return await self._copier.copy_own_private(need.key, need.h1, is_urgent=True)

    async def copy_infos(self, new: Iterable[ModuleVersion], others: Iterable[ModuleVersion]) -> bool:
        """Ask the team for the `.info` files of `new` versions and of `others`. Return whether it was asked.

        Often nobody has such a file, so the team is asked about the others only now and then.
        """
        now = trio.current_time()
        interval = self._limits.reread_interval
        self._asked_at = {module: at for module, at in self._asked_at.items() if now - at < interval}
        due = {*new, *(module for module in others if module not in self._asked_at)}
        if not due or self._copier is None or self._is_suspended():
            return False
        self._asked_at |= dict.fromkeys(due, now)
        await self._copier.copy_own_infos(due)
        return True

    def _is_suspended(self) -> bool:
        return self._gate.problem(for_others=False) is not None
