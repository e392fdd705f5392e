"""Downloads many files into the cache without sending them to the client, for `p2pmods get`."""

from __future__ import annotations

import json
import math
from typing import TYPE_CHECKING, Final, Self

import trio

from p2pmods.api.routes import FileRoute
from p2pmods.concurrency.request_context import offline_command
from p2pmods.concurrency.supervision import border, internal_error
from p2pmods.concurrency.waiters import client_waits
from p2pmods.httpd.parser import ServerLimits
from p2pmods.store.space import using_reserve
from p2pmods.upstream.proxy.client_env import command_shell

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from p2pmods.api.module_proxy import DownloadApi
    from p2pmods.api.sessions import Access
    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.fetch.prefetch import LookAhead
    from p2pmods.gomod.module import FileKey

LONGEST: Final = ServerLimits().target_bytes  # bytes; the HTTP server would reject a longer path


class Prefetch:
    """A streaming response body that fetches `files` and reports on each as it completes.

    Each line is a JSON array: PATH, VERSION, KIND, and null or the reason for the failure. The files in `cached` are
    reported without being fetched. Fetching stops when the client disconnects.
    """

    def __init__(
        self,
        download: DownloadApi,
        look_ahead: LookAhead,
        nursery: Tasks,
        access: Access,
        files: Collection[FileKey],
        *,
        here: Iterable[FileKey] = (),
    ) -> None:
        self._download = download
        self._access = access
        self._scope = trio.CancelScope()
        self._lines, self._done = trio.open_memory_channel[bytes](math.inf)
        for key in here:
            self._tell(key, None)
        nursery.start_soon(self._run, look_ahead, files)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        try:
            return await self._done.receive()
        except trio.EndOfChannel:
            raise StopAsyncIteration from None

    async def aclose(self) -> None:
        self._scope.cancel()

    async def _run(self, look_ahead: LookAhead, files: Collection[FileKey]) -> None:
        access = self._access
        with (
            self._scope,
            self._lines,
            client_waits(),
            offline_command(access.is_offline),
            using_reserve(access.uses_reserve),
            command_shell(access.shell),
        ):
            await look_ahead.fetch_all(files, self._fetch)

    async def _fetch(self, key: FileKey) -> None:
        if len(key.url_path) > LONGEST:
            self._tell(key, "URL too long")
            return
        reason: str | None = None
        with border("prefetch", file=str(key)) as boundary:
            response = await self._download.answer(
                FileRoute(key), self._access, only_held=False, client="", target=f"/{key.url_path}"
            )
            response.close()
            if response.status != 200:
                assert isinstance(response.body, bytes)
                reason = response.body.decode("utf-8", "replace")[:1000]
        self._tell(key, reason if boundary.fault is None else internal_error(boundary.fault))

    def _tell(self, key: FileKey, reason: str | None) -> None:
        line = [key.module.path, key.module.version, key.kind.value, reason]
        self._lines.send_nowait(json.dumps(line).encode() + b"\n")
