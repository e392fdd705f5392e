"""Decides when the service's node must restart because p2pmods, a dependency or Python has been replaced.

A node loads some files late, so it fails once they are gone or belong to another version. It still serves most
requests, though, so it gives way only after the new installation has run a trial node.
"""

from __future__ import annotations

import os
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.backoff import Backoff, Retry
from p2pmods.base.concurrency.subprocesses import LimitExceeded, run_bounded
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import printable
from p2pmods.base.system.file_watch import change_stamp
from p2pmods.base.system.onefile import standalone_binary
from p2pmods.cli.client.node_lease import READY_PREFIX, node_command
from p2pmods.cli.client.settings_and_store import load_settings
from p2pmods.config.settings.settings import PREFIX
from p2pmods.config.state.joined_swarms import read_memberships
from p2pmods.node.mesh_loader import load_runner
from p2pmods.store.datadir.node_leases import is_leased
from p2pmods.version import STAMP_FILE

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

CHECK_INTERVAL: Final = 10.0  # seconds
SETTLE_DURATION: Final = 2.0  # Seconds without a further change, after which the installer has probably finished.
TRIAL_TIMEOUT: Final = 120.0  # Seconds. A first start may have to compile every module.
TRIAL_BACKOFF: Final = Backoff(10.0, 600.0)
_MAX_OUTPUT: Final = 1 << 20  # bytes
# One release passes these to the next. The variable names the data directory of the node that wants to restart.
_TRIAL_VARIABLE: Final = "_P2PMODS_TRIAL_FOR"
_TRIAL_FLAGS: Final = {"mesh": False, "upstream": "off", "offline": True, "module_cache": "off"}


def installed_files() -> list[Path]:
    """Return the program and one file of each package that it has loaded. An installer replaces all of a package."""
    if (binary := standalone_binary()) is not None:
        return [binary]
    names = [name for name in list(sys.modules) if "." not in name and name not in sys.stdlib_module_names]
    packages = filter(None, (getattr(sys.modules[name], "__file__", None) for name in names))
    version = Path(__file__).parents[3] / STAMP_FILE
    return [version, *map(Path, (sys.executable, tempfile.__file__, *packages))]


class InstallationWatch:
    """Watches the installed `files` for the node of `data`. `is_replaced` is set when that node should restart."""

    def __init__(self, files: Sequence[Path], data: Path) -> None:
        self.is_replaced = False
        self._files = files
        self._data = data
        self._running = self._stamps()

    def _stamps(self) -> list[object]:
        # Leave out the ctime, which changes when uv or conda links the same file into another environment.
        return [stamp and stamp[:-1] for stamp in map(change_stamp, self._files)]

    async def wait(self, can_restart: Callable[[], bool]) -> None:
        """Wait until another installation can start, and a restart would interrupt nothing."""
        tried: list[object] = []
        retry = Retry("start the new installation", TRIAL_BACKOFF)
        while not self.is_replaced:
            await trio.sleep_until(next_tick(CHECK_INTERVAL))
            stamps = self._stamps()
            if stamps == self._running or (stamps == tried and not retry.is_due):
                continue
            await trio.sleep(SETTLE_DURATION)
            await self._wait_unused(can_restart)
            if self._stamps() != stamps:
                continue
            tried = stamps
            retry.record(await trial_problem(self._data))
            await self._wait_unused(can_restart)
            self.is_replaced = not retry.failures and self._stamps() == stamps

    async def _wait_unused(self, can_restart: Callable[[], bool]) -> None:
        # Poll, because there is no event to wait for.
        while await trio.to_thread.run_sync(is_leased, self._data) or not can_restart():  # noqa: ASYNC110
            await trio.sleep(SETTLE_DURATION)


async def trial_problem(data: Path) -> str | None:
    """Start and stop an isolated node of the installed program. Return why that failed, or None."""
    environ = {name: value for name, value in os.environ.items() if not name.startswith(PREFIX)}
    environ[_TRIAL_VARIABLE] = str(data)
    try:
        with tempfile.TemporaryDirectory(prefix="p2pmods-", ignore_cleanup_errors=True) as scratch:
            Path(scratch, "config.toml").touch()  # It hides the user's file, which may name ports and a bucket.
            command = node_command(Path(scratch), _TRIAL_FLAGS)
            done = await run_bounded(command, cwd=None, env=environ, timeout=TRIAL_TIMEOUT, max_output=_MAX_OUTPUT)
    except (OSError, LimitExceeded) as error:
        return str(error)
    if done.status == 0 and READY_PREFIX in done.stdout:
        return None
    last_lines = done.stderr.decode("utf-8", "replace").splitlines()[-2:]
    return printable(" ".join(last_lines).strip(), 500) or f"exit status {done.status}"


def check_settings_if_trial() -> None:
    """In a trial node, raise UserError if this version rejects the settings of the node that wants to restart."""
    if data := os.environ.pop(_TRIAL_VARIABLE, None):
        read_memberships(load_settings({"data": data}, show_notices=False))
        load_runner()  # The trial runs no mesh, but must fail if that code is broken.
