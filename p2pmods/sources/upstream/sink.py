"""Destinations for a download: the `Sink` interface, an in-memory sink, and callbacks for transfer progress."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

if TYPE_CHECKING:
    from collections.abc import Sequence


class Sink(Protocol):
    """Receives the bytes of a file in order. `restart` discards them, so that a source can start over.

    Implemented by the store's temporary files and by `BytesSink`.
    """

    @property
    def size(self) -> int:
        """The number of bytes written so far."""

    def write(self, data: bytes, /) -> None: ...

    def restart(self) -> None: ...


class TransferListener:
    """Receives callbacks about the progress of a transfer. This base class ignores them."""

    def on_response(self, length: int | None) -> None:
        """Handle the start of a response. `length` is the size of the whole file in bytes, if known."""

    def on_servers(self, servers: Sequence[str] | None) -> None:
        """Handle the IP addresses of the servers: the last one sends the body, and the others redirected to it.

        `servers` is None if the file is not known to be public there, because the request used the user's credentials
        or a web proxy. It is also None for any file other than a zip.
        """

    def on_rate_limited(self) -> None:
        """Handle a pause in the transfer that the upstream demanded with Retry-After."""

    def on_delta_progress(self) -> None:
        """Handle the start of a delta download, or the arrival of more of its ranges.

        Until the sink is restarted, its content is only a candidate, which is partly copied from a local file.
        """


NULL_LISTENER: Final = TransferListener()


class BytesSink:
    """An in-memory Sink. It needs no size limit, because every source limits what it writes."""

    def __init__(self) -> None:
        self._chunks: list[bytes] = []
        self._size = 0

    @property
    def size(self) -> int:
        return self._size

    def write(self, data: bytes, /) -> None:
        self._chunks.append(bytes(data))
        self._size += len(data)

    def restart(self) -> None:
        self._chunks.clear()
        self._size = 0

    def getvalue(self) -> bytes:
        """Return all bytes written so far."""
        return b"".join(self._chunks)
