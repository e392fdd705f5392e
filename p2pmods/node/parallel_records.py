"""Carries a parallel node's checksum records over to the original directory. See `store/datadir/parallel.py`.

The node that merges them may use another checksum database or none, and it verifies them without the network. A
parallel node therefore leaves it the database's key, and the tiles that connect its tree to those of the other nodes.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.request_context import offline_command
from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.errors import MalformedData, SourceError, SumdbError
from p2pmods.base.system.files import write_atomic
from p2pmods.go.sumdb.note import MAX_NOTE, parse_verifier
from p2pmods.node.control.importing import DirectorySumdb
from p2pmods.sources.sumdb_client.client import CachingSumdbClient, SumdbStorage
from p2pmods.sources.sumdb_client.upstream_source import RemoteLog
from p2pmods.store.datadir import fs
from p2pmods.store.datadir.layout import Layout
from p2pmods.store.datadir.parallel import created_at, parallel_directories, sumdb_key_file
from p2pmods.store.files.sumdb import SumdbFiles
from p2pmods.store.index.timeline import Timeline

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from p2pmods.sources.sumdb_client.interface import DatabaseAlarm, SumdbClient
    from p2pmods.sources.sumdb_client.limits import SumdbLimits

CONNECT_TIMEOUT: Final = 3.0  # seconds by which fetching the connecting tiles may delay the end of a command


def save_sumdb_key(directory: Path, key: str) -> None:
    """If the disk is full, only a node with the same database can merge the records."""
    with suppress(OSError):
        sumdb_key_file(directory).parent.mkdir(mode=0o700, exist_ok=True)
        write_atomic(sumdb_key_file(directory), key.encode(), is_replaceable=True)


async def connect_trees(sumdb: SumdbClient, original: Path) -> None:
    """Fetch the tiles that prove a parallel node's new records in any tree that `original` may have at the merge."""
    if not sumdb.statistics().records:
        return
    with trio.move_on_after(CONNECT_TIMEOUT):
        for note in await trio.to_thread.run_sync(_latest_notes, original, sumdb.name):
            await sumdb.add_head(note)


def _latest_notes(original: Path, name: str) -> set[bytes]:
    """The original comes last, so that it has the head of a directory that is merged meanwhile."""
    databases = (SumdbFiles(data, name) for data in (*parallel_directories(original), original))
    return {note for files in databases if (note := files.read(files.root / "latest", MAX_NOTE))}


class RecordMerger:
    """Runs in the node that has `data` open, whose own client is `sumdb`. `on_fork` gets a database's name."""

    def __init__(
        self, data: Path, sumdb: SumdbClient, on_fork: Callable[[str, DatabaseAlarm], None], limits: SumdbLimits
    ) -> None:
        self._data = data
        self._sumdb = sumdb
        self._on_fork = on_fork
        self._limits = limits

    async def merge(self, directory: Path) -> None:
        """Verify and store the new records of a finished parallel node. Raises StoreError, OSError."""
        key, name = await trio.to_thread.run_sync(self._database_of, directory)
        source = DirectorySumdb(Layout(directory).modules.absolute().as_uri())
        if name == self._sumdb.name:
            await self._merge_with(self._sumdb, directory, source)
            return
        async with open_tasks() as tasks:
            storage, on_alarm = SumdbStorage(data=self._data), partial(self._on_fork, name)
            client = CachingSumdbClient(
                key, storage=storage, source=source, nursery=tasks, on_alarm=on_alarm, limits=self._limits
            )
            await self._merge_with(client, directory, source)
            tasks.cancel_scope.cancel()

    def _database_of(self, directory: Path) -> tuple[str, str]:
        """Return its key and name. A node with GOSUMDB=off or of an older release leaves no key."""
        with suppress(OSError, ValueError, MalformedData), fs.stream_regular(sumdb_key_file(directory)) as file:
            key = file.read(MAX_NOTE).decode()
            return key, parse_verifier(key).name
        return "", self._sumdb.name

    async def _merge_with(self, client: SumdbClient, directory: Path, source: DirectorySumdb) -> None:
        files = SumdbFiles(directory, client.name)
        if await trio.to_thread.run_sync(self._is_overruled, directory, files, client.name):
            return
        log = RemoteLog(client.name, source)
        with offline_command(is_offline=True):
            for module in await trio.to_thread.run_sync(files.recorded_versions):
                with suppress(SourceError, SumdbError):
                    await client.prove_from(module, log)
        await trio.to_thread.run_sync(files.copy_alarm_to, self._data)

    def _is_overruled(self, directory: Path, files: SumdbFiles, name: str) -> bool:
        """Return whether the user has unfrozen the database since, and may have rejected the parallel node's tree."""
        unfrozen, alarm = Timeline(self._data).cleared.get(f"sumdb:{name}", 0.0), files.load_alarm()
        return unfrozen >= created_at(directory) and (alarm is None or alarm.at <= unfrozen)
