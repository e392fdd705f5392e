"""Finds this node's go commands that compile, for `compiled`. They may need no module, and so never connect."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

import structlog
import trio

from p2pmods.api.who_asks import NewGoProcesses, command_of, is_alive, program_of
from p2pmods.compiled.builds import NoCache, compiles, describe
from p2pmods.config.private_lists import lists_of_go
from p2pmods.errors import StoreError, UserError, leaves
from p2pmods.project.command import GoCommand
from p2pmods.supervision import open_tasks

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping
    from pathlib import Path

    from psutil import Process

    from p2pmods.compiled.build_cache import BuildCache
    from p2pmods.compiled.builds import Build
    from p2pmods.config.ownself import OwnAddresses
    from p2pmods.config.privacy import Privacy

log = structlog.get_logger()


class GoBuilds:
    """A command is this node's when its GOPROXY names one of `addresses`. `environ` is the node's own."""

    def __init__(
        self, cache: BuildCache, privacy: Privacy, addresses: OwnAddresses, environ: Mapping[str, str]
    ) -> None:
        self._cache = cache
        self._limits = cache.limits
        self._privacy = privacy
        self._addresses = addresses
        self._environ = environ
        self._last_busy = trio.current_time()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Until cancelled. While build-cache is off it looks at no process."""
        processes = NewGoProcesses()
        async with open_tasks() as tasks:
            task_status.started()
            while True:
                await trio.sleep(self._limits.look if self._cache.is_on() else self._limits.look_off)
                if not self._cache.is_on():
                    continue
                for process in await trio.to_thread.run_sync(processes.look):
                    tasks.start_soon(_logged, self._follow, process)
                if trio.current_time() > self._last_busy + self._limits.quiet:
                    self._last_busy = trio.current_time()
                    tasks.start_soon(_logged, self._cache.compile_again)

    async def bring(self, go: Path, directory: Path, environ: Mapping[str, str]) -> dict[str, Any]:
        """What the builds and tests of the project in `directory` take. Raises UserError, StoreError."""
        command = await trio.to_thread.run_sync(GoCommand, directory, ["test", "./..."], environ)
        return await self._cache.bring(await self._describe(go, command))

    async def _follow(self, process: Process) -> None:
        command = await trio.to_thread.run_sync(command_of, process, self._environ, abandon_on_cancel=True)
        if command is None or not compiles(command):
            return
        if not any(map(self._addresses.matches, re.split("[,|]", command.settings.get("GOPROXY", "")))):
            return

        async def wait_ended() -> None:
            while is_alive(process) and self._cache.is_on():
                self._last_busy = trio.current_time()
                await trio.sleep(self._limits.look)

        self._last_busy, build = trio.current_time(), None
        while build is None and (go := program_of(process)) is not None:
            try:
                build = await self._describe(go, command)
            except NoCache:
                raise
            except UserError:
                await trio.sleep(self._limits.asking)  # it may still be downloading its toolchain
        if build is not None:
            await self._cache.follow(build, wait_ended)

    async def _describe(self, go: Path, command: GoCommand) -> Build:
        if lists := lists_of_go(command.settings):  # before a member is asked for any module, or told of one
            await trio.to_thread.run_sync(self._privacy.remember, [lists])
        return await describe(go, command, self._limits)


async def _logged(work: Callable[..., Awaitable[None]], *arguments: object) -> None:
    try:
        await work(*arguments)
    except* (UserError, StoreError) as errors:
        log.warning("a build's compiled packages are not shared", reason=str(next(leaves(errors))))
