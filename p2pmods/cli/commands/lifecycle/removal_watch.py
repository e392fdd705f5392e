"""Ends a node whose program and data directory have been deleted, and does what is left of `p2pmods uninstall`.

No command can find or stop such a node, and none is left to restore Go's settings. The records of the setup are gone
too, so the node remembers them. It can no longer load code either, so this module imports all that it needs.

| What is deleted    | The node                                                           |
| both               | restores Go's settings, cleans up and exits                        |
| the program        | keeps serving, because this may be an upgrade                      |
| the data directory | keeps running, and restores Go's settings if it was the only proxy |

Without its record, the node no longer accepts the URL that it had as the only proxy, so every download would fail.

A file on a disk that is unmounted or unreadable does not count as deleted.
"""

from __future__ import annotations

import os
import sys
from collections import deque
from contextlib import suppress
from dataclasses import replace
from enum import IntEnum, auto
from pathlib import Path
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.backoff import Backoff, Retry
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import P2pmodsError, UserError
from p2pmods.base.system.file_watch import change_stamp
from p2pmods.base.system.files import fallback_directory, is_private_directory
from p2pmods.base.system.onefile import standalone_binary
from p2pmods.builds.projects.go_cache.clone_hints import remove_hints
from p2pmods.builds.projects.known.deletion import listed_mounts, mount_point
from p2pmods.cli.installer.go import editor
from p2pmods.cli.installer.hint_removal import hinted_caches
from p2pmods.cli.installer.service import lingering
from p2pmods.cli.installer.service.managers import manager_of
from p2pmods.cli.installer.service.settings import remove_settings, saved_settings, settings_for
from p2pmods.cli.installer.wanted import goproxy_without_node
from p2pmods.config.state.declared_files import DeclaredFile, known_names
from p2pmods.config.state.setup_record import require_intact_record
from p2pmods.config.values.team_patterns import split_patterns
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.store.datadir import fs
from p2pmods.store.datadir.lifecycle import delete, significant_names

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from p2pmods.config import Config
    from p2pmods.config.state.setup_record import SetupRecord

log = structlog.get_logger()

CHECK_INTERVAL: Final = 5.0  # seconds
CONFIRMATIONS: Final = 3  # Checks in a row that must find the same deletion. An installer replaces a program sooner.
RESTORE_BACKOFF: Final = Backoff(10.0, 3600.0)
_RECORDS: Final = (DeclaredFile.SETUP, DeclaredFile.GO_PRIVATE, DeclaredFile.CACHE_HISTORY)
# A running node has these files, and does not create them again.
_LASTING: Final = (DeclaredFile.LOCK, DeclaredFile.INDEX, DeclaredFile.IDENTITY)


class _Need(IntEnum):
    """What one check calls for. Each level includes those before it."""

    NOTHING = auto()
    RESTORE_GO = auto()
    EXIT = auto()


class WatchedFile:
    """Tells the deletion of a file from the loss of its disk, by what is at that disk's mount point. Blocks."""

    def __init__(self, path: Path) -> None:
        self._path = Path(os.path.realpath(path.parent), path.name)
        self._disk: tuple[Path, os.stat_result] | None = None
        with suppress(OSError):
            self._path.lstat()
            mount = self._mount_point()
            self._disk = mount, mount.stat()

    def is_deleted(self) -> bool:
        """Return whether the file is missing from a disk that is still there. Any doubt counts as no."""
        try:
            self._path.lstat()
        except FileNotFoundError:
            return self._has_same_disk()
        except OSError:
            pass
        return False

    def _has_same_disk(self) -> bool:
        if self._disk is None:
            return False
        mount, before = self._disk
        with suppress(OSError):
            return os.path.samestat(mount.stat(), before) and self._mount_point() == mount
        return False

    def _mount_point(self) -> Path:
        return Path(mount_point(str(self._path.parent), listed_mounts()) or self._path.anchor)


def _is_at(descriptor: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except OSError as error:
        return not isinstance(error, FileNotFoundError)


def program_files() -> list[Path]:
    """Return the files without either of which p2pmods cannot start."""
    binary = standalone_binary()
    return [binary] if binary else [Path(sys.executable), Path(__file__).parents[3] / "__main__.py"]


class RemovalWatch:
    """Watches the `program` files and the data directory of a node, which should exit once `is_removed` is set."""

    def __init__(self, program: Sequence[Path], config: Config, *, is_service: bool) -> None:
        self.is_removed = False
        self._program = [WatchedFile(path) for path in program]
        self._config = config
        self._data = config.data
        self._service = settings_for(config.data) if is_service else None
        self._data_files: list[WatchedFile] = []
        self._is_original_gone = False  # whether the directory itself was deleted, and not only its contents
        self._stamps: object = None  # of the records, when they were last read
        self._record: SetupRecord | None = None
        self._added: Mapping[str, list[str]] = editor.read_added(config.data)
        self._caches: set[Path] = set()

    async def wait(self) -> None:
        """Wait until p2pmods has been deleted, and `go` no longer needs the node. The node must be running."""
        original = await trio.to_thread.run_sync(self._watch_data)
        try:
            await self._wait_for_removal()
            self._is_original_gone = original is not None and not _is_at(original, self._data)
            self.is_removed = True
        finally:
            if original is not None:
                os.close(original)

    async def _wait_for_removal(self) -> None:
        retry = Retry("restore Go's settings", RESTORE_BACKOFF)
        checks: deque[_Need] = deque([_Need.NOTHING], maxlen=CONFIRMATIONS)
        while True:
            if (stamps := self._record_stamps()) != self._stamps:  # A thread would cost more than this check.
                await trio.to_thread.run_sync(self._remember, stamps, abandon_on_cancel=True)
            checks.append(self._check())
            if min(checks) >= _Need.RESTORE_GO and retry.is_due:
                retry.record(await trio.to_thread.run_sync(self._restore_go))
                if min(checks) is _Need.EXIT and not retry.failures:
                    return
            await trio.sleep_until(next_tick(CHECK_INTERVAL))

    def _watch_data(self) -> int | None:
        """Return a descriptor of the directory, which keeps a new one from getting the same identity."""
        self._data_files = [WatchedFile(self._data / file.file_name) for file in _LASTING]
        with suppress(OSError):  # Windows cannot open a directory.
            return os.open(self._data, os.O_RDONLY)
        return None

    def _check(self) -> _Need:
        if not self._is_data_deleted():
            return _Need.NOTHING
        if self._is_program_deleted():
            return _Need.EXIT
        has_record = os.path.lexists(self._data / DeclaredFile.SETUP.file_name)
        return _Need.RESTORE_GO if self._is_only_proxy() and not has_record else _Need.NOTHING

    def _is_data_deleted(self) -> bool:
        return bool(self._data_files) and all(file.is_deleted() for file in self._data_files)

    def _is_program_deleted(self) -> bool:
        return any(file.is_deleted() for file in self._program)

    def _record_stamps(self) -> object:
        return [change_stamp(self._data / record.file_name) for record in _RECORDS]

    def _remember(self, stamps: object) -> None:
        """A missing record replaces nothing, because it may be the first file that a deletion has reached."""
        with suppress(UserError):
            self._caches |= hinted_caches(self._data)
            if any((added := editor.read_added(self._data)).values()):
                self._added = added
            self._record = require_intact_record(self._data) or self._record
            self._stamps = stamps

    def _restore_go(self) -> str | None:
        """Change Go's settings as `p2pmods off` would. If that fails and `go` depends on the node, return why."""
        try:
            state = replace(editor.read_state(self._data, os.environ), record=self._record, added=self._added)
            listed = state.saved["GOPRIVATE"].split(",")
            private = Patterns(",".join(item for item in split_patterns(state.added_patterns) if item in listed))
            wanted = editor.Wanted(goproxy_without_node(state, self._config), None, private, state.added_patterns)
            if (change := editor.plan(state, wanted)).proxy_edit is not None:
                editor.make_edits(change, os.environ)
        except UserError as error:
            return str(error) if self._is_only_proxy() else None
        return None

    def _is_only_proxy(self) -> bool:
        record = self._record
        if record is None or not record.strict:
            return False
        return editor.saved_settings(os.environ).get("GOPROXY") == record.written

    def clean_up(self) -> None:
        """Remove what the node would leave behind, if it has stopped and its data directory is deleted. Blocks."""
        if not self._is_data_deleted():
            return
        for cache in self._caches:
            remove_hints(cache)
        for step in (self._remove_data, self._remove_service):
            try:
                step()
            except (P2pmodsError, OSError) as error:
                log.warning("failed to clean up after the removal of p2pmods", reason=str(error))

    def _remove_data(self) -> None:
        """Delete the directory if the node's own work has created it again. The user's original is never touched."""
        if not self._is_original_gone:
            return
        if is_private_directory(fallback := fallback_directory(self._data)):
            fs.remove_tree(fallback)
        if self._data.is_dir() and all(map(known_names().fullmatch, significant_names(self._data))):
            delete(self._data, keep=DeclaredFile.CONFIG.file_name)

    def _remove_service(self) -> None:
        """Keep the manager from starting a missing program, unless a new installation has taken the service."""
        is_gone = self.is_removed and self._is_program_deleted()
        is_for_other_data = saved_settings() is not None and settings_for(self._data) is None
        if self._service is None or not is_gone or is_for_other_data:
            return
        manager_of(self._service).retire()
        remove_settings()
        lingering.release()
