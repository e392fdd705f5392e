"""Downloads many files into the cache without sending them to the client, for `p2pmods get`."""

from __future__ import annotations

import json
import math
from typing import TYPE_CHECKING, Final, Self

import trio

from p2pmods.base.concurrency.supervision import error_boundary, internal_error_message, open_tasks
from p2pmods.base.httpd.parser import ServerLimits
from p2pmods.node.api.routes import FileRoute
from p2pmods.proxy.fetch.prefetch_plan import MAX_IN_FLIGHT

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator

    from p2pmods.base.concurrency.foreground import Foreground
    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.builds.sessions.session import Access
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.node.api.module_proxy import ModuleProxyApi

MAX_URL_PATH: Final = ServerLimits().max_target_size  # bytes; the HTTP server would reject a longer path


class BulkFetch:
    """A streaming response body that fetches `files` and reports on each as it completes.

    Each line is a JSON array: PATH, VERSION, KIND, and null or the reason for the failure. The files in `cached` are
    reported without being fetched. Fetching stops when the client disconnects.
    """

    def __init__(
        self,
        module_proxy: ModuleProxyApi,
        privacy: Privacy,
        foreground: Foreground,
        nursery: Tasks,
        access: Access,
        files: Collection[FileKey],
        cached: Iterable[FileKey],
    ) -> None:
        self._module_proxy = module_proxy
        self._privacy = privacy
        self._foreground = foreground
        self._access = access
        self._scope = trio.CancelScope()
        self._send_channel, self._receive_channel = trio.open_memory_channel[bytes](math.inf)
        for key in cached:
            self._report(key, None)
        nursery.start_soon(self._run, files)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        try:
            return await self._receive_channel.receive()
        except trio.EndOfChannel:
            raise StopAsyncIteration from None

    async def aclose(self) -> None:
        self._scope.cancel()

    async def _run(self, files: Collection[FileKey]) -> None:
        access = self._access
        with (
            self._scope,
            self._send_channel,
            self._foreground,
            access.waiting(),
        ):
            queue = iter(dict.fromkeys(files))
            async with open_tasks() as tasks:
                for _ in range(MAX_IN_FLIGHT):
                    tasks.start_soon(self._work, queue)

    async def _work(self, queue: Iterator[FileKey]) -> None:
        for key in queue:
            await self._fetch(key)

    async def _fetch(self, key: FileKey) -> None:
        if len(key.url_path) > MAX_URL_PATH:
            self._report(key, "URL too long")
            return
        reason: str | None = None
        with (
            error_boundary("prefetch", file=str(key)) as boundary,
            self._privacy.serving(key.module.path, self._access.private, go_sum=self._access.go_sum_state(key)),
        ):
            if self._access.lacks_hash(key):
                self._privacy.record_lookup(key.module.path)
            response = await self._module_proxy.respond(
                FileRoute(key), self._access, cached_only=False, client="", target=f"/{key.url_path}"
            )
            response.close()
            if response.status != 200:
                assert isinstance(response.body, bytes)
                reason = response.body.decode("utf-8", "replace")[:1000]
        self._report(
            key, reason if boundary.internal_error is None else internal_error_message(boundary.internal_error)
        )

    def _report(self, key: FileKey, reason: str | None) -> None:
        line = [key.module.path, key.module.version, key.kind.value, reason]
        self._send_channel.send_nowait(json.dumps(line).encode() + b"\n")
