"""Compares a copy of a private version with its tag, which may have been moved to different content.

No checksum database covers a private module, so a command without a go.sum hash records whatever it receives. If that
is no longer what the repository has, it builds withdrawn code, and its go.sum fails on every machine without a node.
`go` alone would contact the Git host for such a command, so the node does too. One list of the tags serves the whole
command, and a file is downloaded only if the copy is not known to come from the tag's commit.

| The client, or the tag                         | The client gets                                            |
| go.sum lists the file                          | that content, without a check                              |
| the host fails, or has no such tag             | the copy                                                   |
| the tag has the same content                   | the copy                                                   |
| a local `go` command, and the content differs  | the tag's content, with an alarm                           |
| any other client, and the content differs      | the copy at once, with an alarm from a check that follows  |

The tag's content is pinned under its hash. It replaces nothing in the store, and the node does not sign it.
"""

from __future__ import annotations

import hashlib
import time
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple
from weakref import WeakKeyDictionary, ref

import trio

from p2pmods.base.concurrency.request_context import (
    RequestContext,
    current_context,
    fail_fast,
    set_context,
    using_context,
)
from p2pmods.base.errors import FailureVerdict, MalformedData, SourceError, StoreError, Unavailable
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.info import parse_info
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.semver import is_pseudo_version
from p2pmods.proxy.fetch.request import FetchRequest
from p2pmods.proxy.ingest.fetch_result import FetchFailed, FetchResult
from p2pmods.sources.upstream.errors import Unreachable
from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment, client_env_for
from p2pmods.sources.upstream.sink import BytesSink
from p2pmods.sources.upstream.vcs.errors import SOURCE as VCS
from p2pmods.store.trust.evidence import Source, SourceKind

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.go.gomod.h1 import GoSum
    from p2pmods.proxy.alarms.raising import Alarms
    from p2pmods.proxy.fetch.fetcher import Fetcher
    from p2pmods.proxy.fetch.sources import Sources
    from p2pmods.proxy.fetch.upstream_history import UpstreamHistory
    from p2pmods.sources.upstream.vcs.client import VersionControl
    from p2pmods.store.types import StoredFile

MAX_QUEUES: Final = 64
MAX_BATCH_SIZE: Final = 100  # files that are checked between two pauses
MAX_REMEMBERED: Final = 2000  # files


class Tag(NamedTuple):
    """A tag's ref, and the commit that it led to when an `.info` file was made."""

    ref: str
    commit: str


class _Copy(NamedTuple):
    """A file that the node would serve. An `.info` file has no `h1`, and only it has a `tag`."""

    key: FileKey
    h1: str | None = None
    tag: Tag | None = None


@dataclass(slots=True)
class _Findings:
    """What the checks for one command, or for one batch of other clients' files, have found so far."""

    tags: dict[str, Mapping[str, str] | None] = field(default_factory=dict)  # by module path
    listings: set[tuple[str, trio.CancelScope]] = field(default_factory=set)  # those in progress, with their hosts
    silent_hosts: set[str] = field(default_factory=set)
    # All files of a version get the same treatment, even if the host fails or recovers between two of them.
    moved: set[ModuleVersion] = field(default_factory=set)
    unavailable: set[ModuleVersion] = field(default_factory=set)
    locks: defaultdict[object, trio.Lock] = field(default_factory=lambda: defaultdict(trio.Lock))


class MovedTagCheck:
    """Checks the copies that clients request. A check never erases a login, and pauses after a rejected one."""

    def __init__(
        self,
        sources: Sources,
        fetcher: Fetcher,
        history: UpstreamHistory,
        vcs: VersionControl,
        alarms: Alarms,
        privacy: Privacy,
    ) -> None:
        self._sources = sources
        self._fetcher = fetcher
        self._history = history
        self._vcs = vcs
        self._alarms = alarms
        self._privacy = privacy
        self._findings: WeakKeyDictionary[ClientEnvironment, _Findings] = WeakKeyDictionary()
        # A queue keeps the credentials of its client until it is empty, because the client may exit at once.
        self._queues: dict[tuple[ClientEnvironment | None, str], dict[_Copy, None]] = {}
        # The tag at which each copy was last found to have the same content.
        self._confirmed: BoundedDict[_Copy, Tag] = BoundedDict(MAX_REMEMBERED)

    def applies_to(self, module: ModuleVersion) -> bool:
        """Return whether `module` is a tagged private version that `go` alone would get from version control."""
        if self._privacy.counts_as_public(module.path) or is_pseudo_version(module.version):
            return False
        route = self._privacy.route(module.path)
        if route.uses_proxies:
            return any(step.kind == "direct" for step in route.upstream[:1]) or self._came_from_vcs(module)
        return route.problem is None

    def _came_from_vcs(self, module: ModuleVersion) -> bool:
        with suppress(StoreError):
            files = (file for kind in FileKind for file in self._sources.store.indexed_copies(FileKey(module, kind)))
            return any(file.source.kind is SourceKind.VCS for file in files)
        return False

    async def get(
        self, key: FileKey, fetch: Callable[[], Awaitable[FetchResult]], pins: GoSum | None, *, has_all_pins: bool
    ) -> FetchResult:
        """Return the result of `fetch`, or else what the tag has now. Raises FetchFailed and StoreError.

        `pins` is the go.sum of the client that the calling task serves. `has_all_pins` means that it has no other.
        """
        module = key.module
        has_hash = pins is not None and (pins.request_h1(key) or pins.zip_h1(module))
        if has_hash or self._sources.upstream.is_forced_offline or not self.applies_to(module):
            return await fetch()
        client_env = client_env_for(module.path)
        if client_env is None or not (client_env.is_one_command and has_all_pins):
            since = time.time()
            result = await fetch()
            if result.h1 is not None and await self._may_be_outdated(result, since):
                self._check_later(_Copy(key, result.h1), client_env)
            return result
        findings = self._findings.setdefault(client_env, _Findings())
        try:
            result = await fetch()
        except FetchFailed as failure:
            may_contradict_manifest = failure.verdict is FailureVerdict.REFUSED and failure.mark is None
            if not (may_contradict_manifest and module in findings.moved):
                raise
            if (current := await self._check(_Copy(key), findings)) is None:
                raise
            return current
        if not await self._may_be_outdated(result, client_env.created_at):
            return result
        tag = parse_tag(module, result.body or b"") if key.kind is FileKind.INFO else None
        mod_h1 = None if pins is None else pins.mod_h1(module)
        return await self._check(_Copy(key, result.h1, tag), findings, mod_h1) or result

    async def _may_be_outdated(self, result: FetchResult, since: float) -> bool:
        """Return False for a file that is verified, or came from version control after the Unix time `since`."""
        if result.proven:
            return False
        store = self._sources.store
        if result.source is SourceKind.STORE and not store.kept.copies(result.key, result.h1):
            await self._sources.write_behind.wait_committed({result.key.module.path})
        files = store.kept.copies(result.key, result.h1)
        if not files:
            return result.source is not SourceKind.VCS
        return not any(file.source.kind is SourceKind.VCS and file.source.at >= since for file in files)

    def _check_later(self, copy: _Copy, client_env: ClientEnvironment | None) -> None:
        owner = client_env, _host_of(copy.key.module.path)
        if owner not in self._queues:
            if len(self._queues) >= MAX_QUEUES:
                return
            self._queues[owner] = {}
            self._sources.nursery.start_soon(self._work, *owner)
        self._queues[owner][copy] = None

    async def _work(self, client_env: ClientEnvironment | None, host: str) -> None:
        set_context(RequestContext(client_env=None if client_env is None else ref(client_env)))
        queue = self._queues[client_env, host]
        try:
            while queue:
                findings = _Findings()
                for _ in range(MAX_BATCH_SIZE):
                    if not queue:
                        break
                    copy = next(iter(queue))
                    del queue[copy]
                    with suppress(FetchFailed, StoreError):
                        await self._check(copy, findings)
                if client_env is None:
                    await trio.sleep(self._sources.limits.tag_check_interval)
        finally:
            del self._queues[client_env, host]

    async def _check(self, copy: _Copy, findings: _Findings, mod_h1: str | None = None) -> FetchResult | None:
        """Return the file that the tag has now, or None if the copy is to be served. Raises FetchFailed, StoreError.

        `mod_h1` is the hash that the client's go.sum lists for the version's `.mod` file.
        """
        module = copy.key.module
        # Without waiters, Git gets read-only logins, as for all work that a command can do without.
        with using_context(current_context()._replace(waiters=None)):
            async with findings.locks[module]:
                if module in findings.unavailable:
                    return None
                if module not in findings.moved and not await self._needs_download(copy, findings):
                    return None
                with suppress(SourceError, MalformedData), fail_fast():
                    with trio.move_on_after(self._sources.limits.tag_download_timeout):
                        return await self._download(copy, findings, mod_h1)
                if module in findings.moved:
                    reason = "the tag has moved, and its new content could not be downloaded"
                    raise FetchFailed(str(copy.key), FailureVerdict.UNAVAILABLE, [Unavailable(VCS, reason)])
                findings.unavailable.add(module)
                return None

    async def _needs_download(self, copy: _Copy, findings: _Findings) -> bool:
        """Return whether the host answers, and its tags do not show that the copy is current."""
        module = copy.key.module
        await self._sources.write_behind.wait_committed({module.path})
        files = self._sources.store.indexed_copies(copy.key)
        if any(file.source.kind is SourceKind.PUBLISHED for file in files):  # It needs no tag.
            return False
        is_from_teammate = any(file.source.kind is SourceKind.PEER for file in files)
        if await self._history.is_published(module, VCS, cached_only=not is_from_teammate):
            return False
        if (tags := await self._tags(module.path, findings)) is None:
            return False
        tag = copy.tag if copy.h1 is None else await self._known_tag(copy)
        return tag is None or tags.get(tag.ref) != tag.commit

    async def _tags(self, path: str, findings: _Findings) -> Mapping[str, str] | None:
        async with findings.locks[path]:
            if path not in findings.tags:
                is_silent = _host_of(path) in findings.silent_hosts
                findings.tags[path] = None if is_silent else await self._list_tags(path, findings)
            return findings.tags[path]

    async def _list_tags(self, path: str, findings: _Findings) -> Mapping[str, str] | None:
        """Return the result of `VersionControl.list_tags`. A silent host ends all of the command's waits for it."""
        host = _host_of(path)
        with trio.move_on_after(self._sources.limits.tag_list_timeout) as scope, fail_fast():
            findings.listings.add((host, scope))
            try:
                return await self._vcs.list_tags(path)
            except Unreachable:
                pass
            except SourceError:
                return None
            finally:
                findings.listings.remove((host, scope))
        findings.silent_hosts.add(host)
        for other_host, other_scope in findings.listings:
            if other_host == host:
                other_scope.cancel()
        return None

    async def _known_tag(self, copy: _Copy) -> Tag | None:
        """Return the tag from which a `.mod` file or a zip was made, if that is known."""
        if (tag := self._confirmed.get(copy)) is not None:
            return tag
        module, store = copy.key.module, self._sources.store
        if store.kept.has_several_contents(module):  # The `.info` file may describe the other content.
            return None
        key = FileKey(module, FileKind.INFO)
        with suppress(FetchFailed):
            body = (await self._fetcher.get(FetchRequest(key, cached_only=True))).body
            await self._sources.write_behind.wait_committed({module.path})
            files = [file for file in store.indexed_copies(copy.key) if file.h1 == copy.h1]
            for info in store.indexed_copies(key)[:1]:
                if files and _describes(info, files[0]):
                    return parse_tag(module, body or b"")
        return None

    async def _download(self, copy: _Copy, findings: _Findings, mod_h1: str | None) -> FetchResult | None:
        """Return the tag's file unless the copy will do. Raises SourceError, MalformedData and StoreError."""
        key, module = copy.key, copy.key.module
        if key.kind is FileKind.INFO:
            body = await self._read(key)
            parse_info(body)
            if copy.tag not in (None, parse_tag(module, body)):
                findings.moved.add(module)
            digest = hashlib.sha256(body).hexdigest()
            return FetchResult(key, SourceKind.VCS, len(body), digest, None, False, False, body, None)
        if mod_h1 is not None:  # The zip must belong to the `.mod` file that the client has.
            mod_key = FileKey(module, FileKind.MOD)
            if (current_h1 := hash_go_mod(await self._read(mod_key))) != mod_h1:
                await trio.to_thread.run_sync(self._alarms.tag_moved, mod_key, mod_h1, current_h1)
                return None
        current = await self._pin_if_different(copy)
        if current is not None:
            findings.moved.add(module)
            if copy.h1 is not None:
                await trio.to_thread.run_sync(self._alarms.tag_moved, key, copy.h1, str(current.h1))
        elif (tag := parse_tag(module, await self._read(FileKey(module, FileKind.INFO)))) is not None:
            self._confirmed[copy] = tag
        return current

    async def _read(self, key: FileKey) -> bytes:
        """Download an `.info` or `.mod` file without storing it. Raises SourceError."""
        sink = BytesSink()

        async def accept(_source: Source) -> bytes:
            return sink.getvalue()

        return await self._sources.upstream.fetch_file(key, sink, accept)

    async def _pin_if_different(self, copy: _Copy) -> FetchResult | None:
        """Download the file, and pin and return it unless it equals the copy. Raises SourceError and StoreError."""
        ingester = self._sources.ingester
        spool, pinned = ingester.spool(), None

        async def accept(source: Source) -> FetchResult | None:
            verified = await ingester.admit_pinned(copy.key, spool.content(), source, None)
            return None if verified.file.h1 == copy.h1 else await ingester.save_pinned(verified, spool.content())

        try:
            pinned = await self._sources.upstream.fetch_file(copy.key, spool, accept)
        finally:
            if pinned is None:
                spool.discard()
        return pinned


def parse_tag(module: ModuleVersion, info: bytes) -> Tag | None:
    """Return the tag in the Origin of an `.info` file, unless it is not that of `module`."""
    try:
        origin = parse_info(info).origin or {}
    except MalformedData:
        return None
    name = f"{origin.get('Subdir') or ''}/{module.version.removesuffix('+incompatible')}".lstrip("/")
    if origin.get("Ref") != f"refs/tags/{name}" or not isinstance(origin.get("Hash"), str):
        return None
    return Tag(origin["Ref"], origin["Hash"])


def _describes(info: StoredFile, file: StoredFile) -> bool:
    """Return False if the tag may have moved after `file` was made and before the `.info` file was."""
    if info.source.kind is not file.source.kind:
        return False
    return info.source.kind is not SourceKind.VCS or info.source.at <= file.source.at


def _host_of(path: str) -> str:
    return path.partition("/")[0]
