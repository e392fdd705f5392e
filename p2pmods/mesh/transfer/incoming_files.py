"""Lets peers read a file while this node is still downloading it.

Each file has a `StreamingGate` that decides whether and when peers may read it. The bytes are not verified yet, so a
reader must verify the complete file before using it.
"""

from __future__ import annotations

import math
import os
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, Protocol, Self

import trio

from p2pmods.protocol.directory.lease import PROGRESS_TTL
from p2pmods.protocol.directory.messages import PIECE_THRESHOLD
from p2pmods.sources.upstream.sink import TransferListener
from p2pmods.store.datadir import fs

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from p2pmods.go.gomod.module import FileKey
    from p2pmods.mesh.transfer.streaming_gate import StreamingGate

CHUNK_SIZE: Final = 256 << 10  # bytes read at once
START_TIMEOUT: Final = 1.5  # seconds that a fetcher has between the grant of its lease and the start of its download


class FetchStopped(Exception):
    """This node will not complete the file. The message gives the reason."""


class Backing(Protocol):
    """Storage for an incoming file. It starts in memory and moves to a file when it grows."""

    @property
    def size(self) -> int: ...
    def write(self, data: bytes, /) -> None: ...
    def restart(self) -> None: ...
    def read_memory(self, offset: int, length: int) -> bytes: ...
    def read(self, offset: int, length: int, /) -> bytes: ...
    def open(self) -> int | None:
        """Return a new descriptor for the file, or None while the bytes are in memory."""


class IncomingFile(TransferListener):
    """A sink for one download, which peers can read as it grows. Readers wait while `gate` is not open.

    End it with `finish` when it is complete, or with `stop`. `on_progress` is called with the number of bytes
    received, the number that peers may know about, and the seconds for which peers should expect no further progress
    (see `OwnedLease.progress`).
    """

    def __init__(
        self,
        backing: Backing,
        gate: StreamingGate,
        on_progress: Callable[[int, int, float], None] = lambda _size, _shown, _limited: None,
    ) -> None:
        self.gate = gate
        self._backing = backing
        self._on_progress = on_progress
        self._changed = trio.lowlevel.ParkingLot()
        # Keeps the complete file open, because it is moved into the store while peers are still reading.
        self._complete_file: fs.SharedDescriptor | None = None
        self._stop_reason: str | None = None
        self._expected_size: int | None = None
        self._generation = 0  # the number of restarts that discarded bytes
        self._is_complete = False
        self._is_throttled = False  # whether the source has asked this node to slow down
        gate.watch(self._gate_changed)

    def _gate_changed(self) -> None:
        self._report_progress()
        self._changed.unpark_all()

    def _report_progress(self, *, is_queued: bool = False) -> None:
        is_limited = is_queued or self.gate.opens_later
        pause = math.inf if self._is_throttled or self._is_complete else PROGRESS_TTL if is_limited else 0.0
        self._on_progress(self.size, self.visible_size, pause)

    @property
    def size(self) -> int:
        """The number of bytes received."""
        return self._backing.size

    @property
    def visible_size(self) -> int:
        """The number of received bytes that peers may know about."""
        return self.size if self.gate.is_open else 0

    def open(self) -> int | None:
        """Return a new descriptor for the file, or None while the bytes are in memory. Raise StoreError."""
        return self._backing.open() if self._complete_file is None else self._complete_file.dup()

    def read_function(self) -> Callable[[int, int], bytes]:
        """Return a `read(offset, length)` function.

        That function raises FetchStopped after a restart, and StoreError or OSError if reading fails.
        """
        generation = self._generation

        def read(offset: int, length: int) -> bytes:
            self._check(generation)
            return (self._complete_file or self._backing).read(offset, length)

        return read

    def write(self, data: bytes, /) -> None:
        self._backing.write(data)
        self._is_throttled = False
        self._report_progress()
        self._changed.unpark_all()

    def on_response(self, length: int | None) -> None:
        self._expected_size = length
        self._changed.unpark_all()

    def on_servers(self, servers: Sequence[str] | None) -> None:
        self.gate.comes_from(servers)

    def on_rate_limited(self) -> None:
        self._is_throttled = True
        self._report_progress()

    def on_delta_progress(self) -> None:
        """Withhold the file until it is verified, and tell the homes that peers should keep waiting.

        A wrong candidate would get this node banned, and would disclose parts of its base.
        """
        self.gate.comes_from(None)

    def on_other_progress(self) -> None:
        """Keep peers waiting if they have nothing to read, because this download may be queued behind another one."""
        if not self.visible_size:
            self._report_progress(is_queued=True)

    async def is_large(self) -> bool:
        """Wait until it is known whether the file is large enough to be sent in pieces. Raise FetchStopped."""
        await trio.lowlevel.checkpoint()
        while not (self.gate.is_open and (self._expected_size is not None or self.size or self._is_complete)):
            self.gate.note_waiter()
            self._check()
            await self._changed.park()
        return (self._expected_size or self.size) >= PIECE_THRESHOLD

    def restart(self) -> None:
        """Start again from another source. Readers that have already read some bytes cannot continue."""
        if self._backing.size:
            self._generation += 1
        self._is_complete, self._complete_file, self._expected_size = False, None, None
        self._backing.restart()
        self.gate.begin()

    def finish(self) -> None:
        """Mark the file as complete. Raise StoreError if it cannot be opened."""
        if (descriptor := self._backing.open()) is not None:
            self._complete_file = fs.SharedDescriptor(descriptor)
        self._is_complete = True
        self._report_progress()
        self._changed.unpark_all()

    def stop(self, reason: str) -> None:
        """Abandon the file and fail its readers with `reason`. This does nothing after `finish`."""
        if not self._is_complete:
            self._stop_reason = reason
            self._changed.unpark_all()

    def _check(self, generation: int | None = None) -> None:
        """Raise FetchStopped if peers may read no more, or if the download has restarted since `generation`."""
        if (reason := self._stop_reason or self.gate.refusal) is not None:
            raise FetchStopped(reason)
        if generation not in (None, self._generation):
            raise FetchStopped("download restarted from another source")

    def reader(self, offset: int) -> IncomingFileReader:
        """Return a reader that starts at `offset`."""
        return IncomingFileReader(self, self._backing, offset, self._generation)

    async def wait_beyond(self, offset: int, generation: int) -> int:
        """Wait until peers may read past `offset` or the file is complete, and return the size.

        Raise FetchStopped.
        """
        await trio.lowlevel.checkpoint()  # Yield before the check, so that its result still holds on return.
        while True:
            self.gate.note_waiter()
            self._check(generation)
            if self.gate.is_open and (self.size > offset or self._is_complete):
                return self.size
            await self._changed.park()


class IncomingFileReader:
    """An async iterator over a file's bytes from `offset` to the end, as they arrive. Use it in a `with` block."""

    def __init__(self, incoming: IncomingFile, backing: Backing, offset: int, generation: int) -> None:
        self._incoming = incoming
        self._backing = backing
        self._offset = offset
        self._generation = generation
        self._descriptor: int | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        """Return the next chunk. Raise FetchStopped or StoreError."""
        size = await self._incoming.wait_beyond(self._offset, self._generation)
        if size <= self._offset:
            raise StopAsyncIteration
        chunk = self._read(min(CHUNK_SIZE, size - self._offset))
        if not chunk:
            raise FetchStopped("file was truncated")
        self._offset += len(chunk)
        return chunk

    async def wait_for_multiple(self, length: int) -> None:
        """Wait until this reader can reach the next multiple of `length` bytes, or the end. Raise FetchStopped."""
        await self._incoming.wait_beyond(self._offset - self._offset % length + length - 1, self._generation)

    def _read(self, length: int) -> bytes:
        """Read through this reader's own descriptor, because the file's may be closed once the file is stored."""
        if self._descriptor is None:
            self._descriptor = self._incoming.open()
        if self._descriptor is None:
            return self._backing.read_memory(self._offset, length)
        return fs.pread(self._descriptor, self._offset, length)


class IncomingFiles:
    """The files that this node is downloading, indexed by file and lease token."""

    def __init__(self) -> None:
        self._files: dict[tuple[FileKey, bytes], IncomingFile] = {}
        self._expected: set[tuple[FileKey, bytes]] = set()
        self._changed = trio.lowlevel.ParkingLot()

    def __len__(self) -> int:
        return len(self._files)

    def close(self) -> None:
        """Stop all files at shutdown, so that their readers switch to another source."""
        for incoming in self._files.values():
            incoming.stop("the node is shutting down")

    def get(self, key: FileKey, token: bytes) -> IncomingFile | None:
        """Return the file if it is being downloaded now."""
        return self._files.get((key, token))

    async def find(self, key: FileKey, token: bytes) -> IncomingFile | None:
        """Return the file, or None if its download does not start within START_TIMEOUT.

        The wait is needed because a peer may learn of a lease before the fetcher does. While the file is expected,
        there is no timeout.
        """
        name = key, token
        with trio.move_on_after(START_TIMEOUT):
            while name not in self._files and name not in self._expected:
                await self._changed.park()
        while name not in self._files and name in self._expected:
            await self._changed.park()
        return self.get(key, token)

    @contextmanager
    def expect(self, key: FileKey, token: bytes) -> Iterator[None]:
        """Keep peers waiting during the block, which either shares the file or puts it in the cache."""
        self._expected.add((key, token))
        self._changed.unpark_all()
        try:
            yield
        finally:
            self._expected.discard((key, token))
            self._changed.unpark_all()

    @contextmanager
    def share(self, key: FileKey, token: bytes, incoming: IncomingFile) -> Iterator[IncomingFile]:
        """Let peers read the file during the block. Stop it afterward unless it is finished."""
        self._files[key, token] = incoming
        self._changed.unpark_all()
        try:
            yield incoming
        finally:
            # A later download under the same lease may have replaced it.
            if self._files.get((key, token)) is incoming:
                del self._files[key, token]
            incoming.stop("download failed")
