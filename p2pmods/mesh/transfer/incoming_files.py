"""Files that this node is receiving, which peers can read while they arrive.

A file's gate decides what may be read, and when. The bytes are not verified yet: the reader must verify the complete
file before using it.
"""

from __future__ import annotations

import math
import os
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, Protocol, Self

import trio

from p2pmods.protocol.directory.lease import ADVANCING
from p2pmods.protocol.directory.messages import LARGE
from p2pmods.store.datadir import fs
from p2pmods.upstream.sink import TransferListener

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from p2pmods.gomod.module import FileKey
    from p2pmods.mesh.transfer.streaming_gate import Gate

WINDOW: Final = 256 << 10  # bytes read at once
START_TIME: Final = 1.5  # seconds that a fetcher has from the grant of its lease to the start of its fetch


class FetchStopped(Exception):
    """The file will not be completed here; the text says why."""


class Backing(Protocol):
    """Stores the bytes: in memory at first, in a file once there are many."""

    @property
    def size(self) -> int: ...
    def write(self, data: bytes, /) -> None: ...
    def restart(self) -> None: ...
    def read_memory(self, offset: int, length: int) -> bytes: ...
    def read(self, offset: int, length: int, /) -> bytes: ...
    def open(self) -> int | None:
        """A new descriptor of the file, None while there is none."""


class IncomingFile(TransferListener):
    """A sink for one file that is being received. Readers follow it while `gate` is open, and wait while it is not.

    End it with `finish` when it is complete, or with `stop`. `on_progress` gets the number of bytes here, how many of
    them peers may know of, and for how many seconds these need not expect any more: see `HeldLease.progress`.
    """

    def __init__(
        self,
        backing: Backing,
        gate: Gate,
        on_progress: Callable[[int, int, float], None] = lambda _size, _shown, _limited: None,
    ) -> None:
        self.gate = gate
        self._backing = backing
        self._on_progress = on_progress
        self._changed = trio.lowlevel.ParkingLot()
        self._whole: fs.SharedDescriptor | None = None  # the complete file, which is moved while peers still read
        self._stopped: str | None = None
        self._expected: int | None = None
        self._generation = 0  # counts restarts that discarded bytes
        self._is_complete = False
        self._is_pausing = False  # the source asks for a pause
        gate.watch(self._gate_changed)

    def _gate_changed(self) -> None:
        self._report()
        self._changed.unpark_all()

    def _report(self) -> None:
        limited = math.inf if self._is_pausing or self._is_complete else ADVANCING if self.gate.opens_later else 0.0
        self._on_progress(self.size, self.shown, limited)

    @property
    def size(self) -> int:
        """Bytes received."""
        return self._backing.size

    @property
    def shown(self) -> int:
        """How many of these bytes peers may know of."""
        return self.size if self.gate.is_open else 0

    def open(self) -> int | None:
        """A new descriptor of the file; None while all is in memory. Raises StoreError."""
        return self._backing.open() if self._whole is None else self._whole.again()

    def reading(self) -> Callable[[int, int], bytes]:
        """A function that reads at an offset. It raises FetchStopped after a restart, StoreError, OSError."""
        generation = self._generation

        def read(offset: int, length: int) -> bytes:
            self._check(generation)
            return (self._whole or self._backing).read(offset, length)

        return read

    def write(self, data: bytes, /) -> None:
        self._backing.write(data)
        self._is_pausing = False
        self._report()
        self._changed.unpark_all()

    def expects(self, length: int | None) -> None:
        self._expected = length
        self._changed.unpark_all()

    def comes_from(self, servers: Sequence[str] | None) -> None:
        self.gate.comes_from(servers)

    def limited(self) -> None:
        self._is_pausing = True
        self._report()

    async def is_large(self) -> bool:
        """Whether the file is large enough to be sent in pieces. Waits until that is known. Raises FetchStopped."""
        await trio.lowlevel.checkpoint()
        while not (self.gate.is_open and (self._expected is not None or self.size or self._is_complete)):
            self.gate.want()
            self._check()
            await self._changed.park()
        return (self._expected or 0) >= LARGE

    def restart(self) -> None:
        """Start again from another source. Readers that have already read bytes cannot continue."""
        if self._backing.size:
            self._generation += 1
        self._is_complete, self._whole, self._expected = False, None, None
        self._backing.restart()
        self.gate.begin()

    def finish(self) -> None:
        """The file is complete. Raises StoreError."""
        if (descriptor := self._backing.open()) is not None:
            self._whole = fs.SharedDescriptor(descriptor)
        self._is_complete = True
        self._report()
        self._changed.unpark_all()

    def stop(self, reason: str) -> None:
        """The file will not be completed. Does nothing after `finish`."""
        if not self._is_complete:
            self._stopped = reason
            self._changed.unpark_all()

    def _check(self, generation: int | None = None) -> None:
        """Raises FetchStopped when peers get nothing more, or when it was restarted since `generation`."""
        if (reason := self._stopped or self.gate.refusal) is not None:
            raise FetchStopped(reason)
        if generation not in (None, self._generation):
            raise FetchStopped("download restarted from another source")

    def reader(self, offset: int) -> IncomingFileReader:
        """A reader from `offset` on."""
        return IncomingFileReader(self, self._backing, offset, self._generation)

    async def wait_beyond(self, offset: int, generation: int) -> int:
        """Wait until peers may read beyond `offset`, or to the end. Returns the size. Raises FetchStopped."""
        await trio.lowlevel.checkpoint()  # before the check, whose result must still hold for the caller
        while True:
            self.gate.want()
            self._check(generation)
            if self.gate.is_open and (self.size > offset or self._is_complete):
                return self.size
            await self._changed.park()


class IncomingFileReader:
    """Iterates over the bytes from `offset` to the end of the file as they arrive. Use it in a `with` block."""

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
        """Raises FetchStopped, StoreError."""
        size = await self._incoming.wait_beyond(self._offset, self._generation)
        if size <= self._offset:
            raise StopAsyncIteration
        piece = self._read(min(WINDOW, size - self._offset))
        if not piece:
            raise FetchStopped("file was truncated")
        self._offset += len(piece)
        return piece

    def _read(self, length: int) -> bytes:
        """Has its own descriptor, as the file's may be closed once the file is stored."""
        if self._descriptor is None:
            self._descriptor = self._incoming.open()
        if self._descriptor is None:
            return self._backing.read_memory(self._offset, length)
        return fs.pread(self._descriptor, self._offset, length)


class IncomingFiles:
    """The incoming files of this node, by file and by the token of the lease for fetching it."""

    def __init__(self) -> None:
        self._files: dict[tuple[FileKey, bytes], IncomingFile] = {}
        self._added = trio.lowlevel.ParkingLot()

    def __len__(self) -> int:
        return len(self._files)

    def close(self) -> None:
        """The node stops: end all files, so that readers turn to another source."""
        for incoming in self._files.values():
            incoming.stop("the node is shutting down")

    def get(self, key: FileKey, token: bytes) -> IncomingFile | None:
        """The file, if it is being received now."""
        return self._files.get((key, token))

    async def find(self, key: FileKey, token: bytes) -> IncomingFile | None:
        """The file, waited for up to START_TIME: a peer may hear of a lease before its fetcher does."""
        with trio.move_on_after(START_TIME):
            while (key, token) not in self._files:
                await self._added.park()
        return self.get(key, token)

    @contextmanager
    def share(self, key: FileKey, token: bytes, incoming: IncomingFile) -> Iterator[IncomingFile]:
        """Let peers read the file while the block runs. Stops it if it is not finished then."""
        self._files[key, token] = incoming
        self._added.unpark_all()
        try:
            yield incoming
        finally:
            if self._files.get((key, token)) is incoming:  # a later fetch under the same lease may have replaced it
                del self._files[key, token]
            incoming.stop("download failed")
