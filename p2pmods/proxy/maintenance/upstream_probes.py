"""Confirms that the upstream serves a zip, before the node deletes its own copy."""

from __future__ import annotations

import hashlib
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.request_context import FetchPurpose, fail_fast, working_for
from p2pmods.base.errors import SourceError, StoreError
from p2pmods.go.gomod.module import FileKey
from p2pmods.sources.upstream.blocked_versions import Availability
from p2pmods.sources.upstream.errors import PolicyRefusal

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.sources.upstream.goproxy_list import Upstream
    from p2pmods.store.store import Store

MAX_PROBES: Final = 8  # concurrent requests; this many failures in a row also count as an outage
CONNECT_TIMEOUT: Final = 3.5  # seconds for each step of connecting to the upstream
PROBE_TIMEOUT: Final = 10.0  # seconds
DOWNLOAD_TIMEOUT: Final = 300.0  # seconds


class UpstreamProbes:
    """The requests for one round of deletions. They stop for good once they have shown an outage.

    Among several proxies, only the corporate ones are asked about a path that fails `is_public`.
    """

    def __init__(
        self, store: Store, upstream: Callable[[], Upstream | None], is_public: Callable[[str], bool]
    ) -> None:
        self.has_failed = False  # whether any answer is unknown
        self._store = store
        self._upstream = upstream
        self._is_public = is_public
        self._failures = {True: 0, False: 0}  # in a row, for public and for private paths

    async def confirm(self, files: Sequence[tuple[FileKey, str]]) -> set[tuple[FileKey, str]]:
        served = set[tuple[FileKey, str]]()
        remaining = iter(files)
        upstream = self._upstream()

        async def work() -> None:
            for key, h1 in remaining:
                result = Availability.UNKNOWN if upstream is None else await self._probe(upstream, key)
                self.has_failed |= result is Availability.UNKNOWN
                if result is Availability.SERVED:
                    served.add((key, h1))

        async with trio.open_nursery() as nursery:
            for _ in range(MAX_PROBES):
                nursery.start_soon(work)
        return served

    async def confirm_content(self, files: Sequence[tuple[FileKey, str]]) -> set[tuple[FileKey, str]]:
        """Like `confirm`, but also download each zip and compare it with the stored one. Raises StoreError."""
        same = set[tuple[FileKey, str]]()
        for key, h1 in await self.confirm(files):
            upstream, row, sink = self._upstream(), self._store.file_rows.get(key), _HashingSink()
            if upstream is None or row is None or row.h1 != h1:
                continue
            # Background work never contacts a Git host.
            with working_for(FetchPurpose.BACKGROUND), trio.move_on_after(DOWNLOAD_TIMEOUT), suppress(SourceError):
                if await upstream.fetch_file(key, sink, sink.result) == row.sha256:
                    same.add((key, h1))
        return same

    def _may_send(self, upstream: Upstream, key: FileKey) -> bool:
        """Return whether the zip is public or came from the present proxies. Its private pattern may be long gone."""
        proxies = [step.redacted for step in upstream.steps]
        with suppress(StoreError):
            copies = self._store.recorded_copies(key, is_scan=True)
            return any(copy.proven or copy.source.id in proxies for copy in copies)
        return False

    async def _probe(self, upstream: Upstream, key: FileKey) -> Availability:
        await trio.lowlevel.checkpoint()  # Probes that have failed at the same time are counted first.
        result, is_public = Availability.UNKNOWN, self._is_public(key.module.path)
        if self._failures[is_public] >= MAX_PROBES or not self._may_send(upstream, key):
            return result
        has_fallback = sum(step.url is not None for step in upstream.steps) > 1
        with fail_fast(CONNECT_TIMEOUT), trio.move_on_after(PROBE_TIMEOUT):
            try:
                result = await upstream.probe_zip(key, corporate_only=has_fallback and not is_public, reads_body=True)
            except PolicyRefusal:
                result = Availability.ABSENT
        self._failures[is_public] = self._failures[is_public] + 1 if result is Availability.UNKNOWN else 0
        return result


class _HashingSink:
    """Computes the SHA-256 of a download without storing it, because the disk may be full."""

    def __init__(self) -> None:
        self.size = 0
        self._hash = hashlib.sha256()

    def write(self, data: bytes) -> None:
        self.size += len(data)
        self._hash.update(data)

    def restart(self) -> None:
        self.size = 0
        self._hash = hashlib.sha256()

    async def result(self, _source: object) -> str:
        return self._hash.hexdigest()
