"""The access log: one line of JSON for each request.

Lines wait in a bounded queue and are written by a thread. If the file is slow or its disk is full, the log loses
lines, and requests are not affected.
"""

from __future__ import annotations

import json
import os
import stat
import time
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, Literal

import trio

from p2pmods.base.concurrency.backoff import FailureLog
from p2pmods.base.errors import describe_error, printable
from p2pmods.base.httpd.message import HttpExchange, Request, Response
from p2pmods.base.system.files import open_file
from p2pmods.node.api.control import API
from p2pmods.node.api.module_proxy_responses import SOURCE_HEADER
from p2pmods.node.api.routes import CACHED_ONLY
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from p2pmods.base.httpd.fast_path import FastHandler
    from p2pmods.base.httpd.message import Headers
    from p2pmods.base.httpd.socket_table import SocketEndpoints
    from p2pmods.base.reports.access_log import AccessLogEntry

    # Takes a path and headers, and returns the path without any token, and the name of the request's token.
    Describe = Callable[[str, Headers], tuple[str, str | None]]

MAX_QUEUED_BYTES: Final = 4 << 20  # about 15,000 lines
MAX_PATH_LENGTH: Final = 1000  # characters
WRITE_INTERVAL: Final = 0.05  # seconds in which lines are collected for one write
FLUSH_TIMEOUT: Final = 2.0  # seconds that a stopping node waits for the last lines to be written
_STDOUT: Final = 1
_ATOMIC_PIPE_WRITE: Final = 4096  # bytes that a pipe does not mix with other writes, such as the node's own log
_FROM_CACHE: Final = Response(200, [(SOURCE_HEADER, SourceKind.STORE.value)])


def _without_misplaced_tokens(path: str) -> str:
    """Remove every element before the module path, as in a mistyped GOPROXY such as `https://HOST//TOKEN`."""
    elements = path.split("/")[1:]
    start = next((i for i, name in enumerate(elements) if "." in name or name in ("-", "sumdb")), len(elements))
    prefix = f"/{CACHED_ONLY}/" if CACHED_ONLY in elements[:start] else "/"
    path = prefix + "/".join(elements[start:])
    # In the control API, what follows the endpoint's name can be a session's token.
    return API + path.removeprefix(API).partition("/")[0] if path.startswith(API) else path


class AccessLog:
    """Appends lines to `target`, which is a file or `-` for standard output, while `run` is running."""

    def __init__(self, target: Path | Literal["-"]) -> None:
        self.dropped = 0  # lines that were lost
        self._target = target
        self._stream = _STDOUT if target == "-" else None  # a descriptor that stays open
        self._queue = bytearray()
        self._has_lines = trio.Event()
        self._is_written = trio.Event()  # set while no line is waiting or being written
        self._is_mid_line = False  # a write failed partway through a line
        self._failure_log = FailureLog("failed to write the access log; dropping lines")

    def record(self, exchange: HttpExchange, describe: Describe) -> None:
        request, response = exchange.request, exchange.response
        path, token = describe(request.path, request.headers)
        entry: AccessLogEntry = {
            "time": datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z"),
            "client": request.client,
            "method": request.method,
            "path": printable(_without_misplaced_tokens(path), MAX_PATH_LENGTH),
            "status": exchange.status,
            "bytes": exchange.size,
            "duration": round(exchange.duration, 6),
            "source": None if response is None else response.header(SOURCE_HEADER.lower()),
            "token": token,
            "user_agent": printable(request.headers.get("user-agent", "")),
        }
        if len(self._queue) < MAX_QUEUED_BYTES:
            self._queue += f"{json.dumps(entry)}\n".encode()
            self._has_lines.set()
            if self._is_written.is_set():
                self._is_written = trio.Event()
            return
        self.dropped += 1
        if self._target != "-":  # Standard error may be the same blocked pipe, and a warning would then block too.
            self._failure_log.failed("the file is too slow", file=str(self._target))

    def recording(self, fast: FastHandler, describe: Describe) -> FastHandler:
        """Return a handler for the server's fast path that logs the responses of `fast`."""

        def respond(target: bytes, headers: Headers, endpoints: SocketEndpoints | None) -> bytes | None:
            started_at = time.monotonic()
            if (data := fast(target, headers, endpoints)) is not None:
                client = "" if endpoints is None else str(endpoints.client.address)
                path = target.decode("latin-1").partition("?")[0]
                request = Request(method="GET", path=path, query="", headers=headers, client=client)
                size = len(data) - data.index(b"\r\n\r\n") - 4
                self.record(HttpExchange(request, 200, size, time.monotonic() - started_at, _FROM_CACHE), describe)
            return data

        return respond

    async def run(self) -> None:
        """Open the file, and write lines as they arrive, until canceled."""
        limiter = trio.CapacityLimiter(1)  # so that the log does not wait for the threads of downloads
        while True:
            lines, self._queue, self._has_lines = self._queue, bytearray(), trio.Event()
            try:
                await trio.to_thread.run_sync(self._write, lines, limiter=limiter, abandon_on_cancel=True)
            except OSError as error:
                self.dropped += lines.count(b"\n")
                self._failure_log.failed(describe_error(error), file=str(self._target))
            if not self._queue:
                self._is_written.set()
            await self._has_lines.wait()
            await trio.sleep(WRITE_INTERVAL)

    async def flush(self) -> None:
        """Wait up to FLUSH_TIMEOUT for the remaining lines to be written."""
        with trio.move_on_after(FLUSH_TIMEOUT):
            await self._is_written.wait()

    def _write(self, lines: bytearray) -> None:
        """Write `lines`, removing from it what has been written. Raises OSError."""
        if self._stream is not None:
            self._write_to(self._stream, lines, _ATOMIC_PIPE_WRITE)
            return
        # Opening the file for each batch follows any kind of rotation.
        descriptor = open_file(self._target, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o640)
        try:
            status = os.fstat(descriptor)
            if stat.S_ISFIFO(status.st_mode):  # The reader of a named pipe would take a close for the end.
                self._stream = os.dup(descriptor)
            self._is_mid_line &= status.st_size > 0
            self._write_to(descriptor, lines, len(lines))
        finally:
            os.close(descriptor)

    def _write_to(self, descriptor: int, lines: bytearray, write_size: int) -> None:
        if self._is_mid_line:
            os.write(descriptor, b"\n")
            self._is_mid_line = False
        while lines:
            count = os.write(descriptor, lines[: lines.rfind(b"\n", 0, write_size) + 1 or len(lines)])
            self._is_mid_line = not lines.endswith(b"\n", 0, count)
            del lines[:count]
