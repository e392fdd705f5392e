"""Downloads metadata (`.info` and `.mod` files) from peers, and looks up the providers of files in the directory.

Both go to a file's homes, the three directors that index it. A provider is a node that has the file; messages call it
a `Provider`.
"""

from __future__ import annotations

import itertools
import time
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.deadlines import seconds_until
from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.concurrency.race import DEFAULT_HEAD_START
from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.errors import MalformedData, PeerError, PeerRefused
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.directory.keys import directory_name, key_of_file
from p2pmods.mesh.links.clearance import ask_about_cleared
from p2pmods.mesh.transfer.byte_counts import ByteCounts
from p2pmods.mesh.transfer.receiver import read_metadata
from p2pmods.protocol.directory.bans import SHORT_BAN_DURATION, BanList
from p2pmods.protocol.directory.lookup import LookupRound
from p2pmods.protocol.directory.messages import Location, LookupReply, Provider
from p2pmods.protocol.transfer.messages import (
    FETCH_YOURSELF,
    FETCHING,
    KINDS,
    GetMetadata,
    MetadataBody,
    MetadataHead,
    unpack_metadata,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from p2pmods.mesh.directory.service import DirectoryClient
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.response import PeerResponse
    from p2pmods.protocol.directory.actions import Ask
    from p2pmods.protocol.directory.home_selection import ClaimContext
    from p2pmods.protocol.identity.swarm import Swarm
    from p2pmods.protocol.transfer.limits import DownloadLimits


MAX_SIGHTINGS: Final = 8192  # files for which `LastSeen` remembers a provider


@dataclass(frozen=True, slots=True)
class Sighting:
    """A record that the directory listed `node` as a provider at the Unix time `at`."""

    node: str
    at: float


class LastSeen:
    """The last known provider of each file, for error messages when none is left. `clock` returns Unix time."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._last: BoundedDict[FileKey, Sighting] = BoundedDict(MAX_SIGHTINGS)

    def record(self, file: FileKey, holders: Iterable[Provider]) -> None:
        """Record the first of these providers of `file`, if there are any."""
        for holder in holders:
            self._last[file] = Sighting(holder.node, self._clock())
            return

    def last(self, file: FileKey) -> Sighting | None:
        return self._last.get(file)


MAX_HOME_ROUND_TRIP: Final = 0.02  # seconds; a home is asked before the upstream only if its round trip is shorter
ADVERT_TIMEOUT: Final = 2.0  # seconds in which a new home hears from providers, and from a fetcher
ADVERT_POLL_INTERVAL: Final = 0.05  # seconds
FILES_PER_ROUND: Final = 512  # files looked up in one round; about 10 ms of work
SLOW_HOME_FACTOR: Final = 4  # A home may take this many times as long as a concurrent request that succeeded.
# module versions whose metadata responses are kept for a second request
_MAX_CACHED_RESPONSES: Final = 256


class LookupClient:
    """Downloads metadata from homes and providers, and asks homes who has a file.

    `claim_context` supplies this node's ID, the known directors and the banned homes.

    `tree_state` returns two numbers: the size of this node's verified tree head, and how many of the lowest tile
    levels it may not have cached in full. From these, a peer works out which hashes to send as the inclusion proof of
    a `.mod` file.

    `on_fetched` is called for each `.mod` file that a home downloaded for this node and does not store.
    """

    def __init__(
        self,
        swarm: Swarm,
        links: Links,
        directory: DirectoryClient,
        claim_context: ClaimContext,
        tree_state: Callable[[], tuple[int, int]],
        on_fetched: Callable[[FileKey], None],
        limits: DownloadLimits,
    ) -> None:
        self._limits = limits
        self._swarm = swarm
        self._links = links
        self._directory = directory
        self._context = claim_context
        self._tree_state = tree_state
        self._route_counter = itertools.count()
        self._timeouts: dict[trio.CancelScope, float] = {}  # the start time of each metadata request in flight
        self._slow_hubs = BanList(duration=SHORT_BAN_DURATION)  # They are avoided only for metadata.
        self._cached_responses: BoundedDict[ModuleVersion, tuple[str, MetadataBody]] = BoundedDict(
            _MAX_CACHED_RESPONSES
        )
        self.metadata_by_peer = ByteCounts()
        self.last_seen = LastSeen(time.time)
        self._on_fetched = on_fetched

    @property
    def is_alone(self) -> bool:
        """Whether there is no peer to ask. The only director of a swarm can still ask its leaves."""
        return not self.online

    @property
    def is_crowded(self) -> bool:
        return self._context.rendezvous.view.is_crowded

    @property
    def online(self) -> frozenset[str]:
        """The peers that are known to be online: the other directors, and any node that is linked to this one."""
        return self.other_directors | self._links.linked()

    @property
    def other_directors(self) -> frozenset[str]:
        """The known directors, excluding this node."""
        return frozenset(self._context.rendezvous.directors - {self._context.node})

    def home_for_checksum_record(self, module: ModuleVersion) -> str | None:
        """Return the home to ask first for `module`'s checksum record, or None unless it is a nearby linked peer."""
        banned = self._context.home_bans.avoided(now=trio.current_time())
        for home in self._context.rendezvous.homes(self._mod_key(module), banned)[:1]:
            if home in self._links.linked() and self._links.round_trip(home) < MAX_HOME_ROUND_TRIP:
                return home
        return None

    # Metadata

    async def metadata(
        self,
        key: FileKey,
        first_response_timeout: float,
        *,
        held_only: bool = False,
        on_response: Callable[[str, bool], None] | None = None,
    ) -> tuple[str, MetadataBody] | None:
        """Return a peer's ID and the metadata that it sent, or None to use the upstream instead.

        The request goes to the version's first home that is not banned, or to a provider if that home is this node.
        If an earlier response for the same version included the file, return that. `first_response_timeout` is how
        many seconds the home has to start responding.

        A home that lacks the file fetches it, but with `held_only`, this node asks a provider instead. `on_response`
        gets the ID of a home that has started to respond, and whether it is fetching the file.
        """
        if (cached := self._cached_response(key)) is not None:
            return cached
        now = trio.current_time()
        banned = self._context.home_bans.avoided(now=now) | self._slow_hubs.banned(now=now)
        homes = self._context.rendezvous.homes(self._mod_key(key.module), banned)
        if not homes:
            return None
        if homes[0] == self._context.node:
            return await self.metadata_as_home(key)
        try:
            metadata = await self._ask_metadata(
                homes[0],
                key,
                held_only=held_only,
                first_response_timeout=first_response_timeout,
                on_response=on_response,
            )
        except PeerError:
            return None
        if metadata is None and held_only:
            return await self.metadata_from_provider(key, first_response_timeout)
        return self._cache_response(key, homes[0], metadata)

    async def metadata_as_home(self, key: FileKey) -> tuple[str, MetadataBody] | None:
        """Get metadata whose home is this node from one known provider. Return None unless that works promptly."""
        holders = self._usable(self._directory.server.holders(self._mod_key(key.module)))
        return await self.first_metadata(key, holders[:1], held_only=True, first_response_timeout=DEFAULT_HEAD_START)

    async def metadata_from_provider(self, key: FileKey, seconds: float) -> tuple[str, MetadataBody] | None:
        """Get metadata from one peer that has it, without causing an upstream request. Give up after `seconds`."""
        if (cached := self._cached_response(key)) is not None:
            return cached
        with lag_tolerant_timeout(seconds):
            nodes = self._usable(await self.locate(FileKey(key.module, FileKind.MOD)))
            return await self.first_metadata(key, nodes[:1], held_only=True)
        return None

    async def metadata_from_anyone(self, key: FileKey, tried: set[str]) -> tuple[str, MetadataBody] | None:
        """Get metadata after the upstream has failed: from providers of the `.mod`, or from a home's upstream.

        The peers in `tried` are not asked. Return None if no other peer delivers it.
        """
        holders = self._usable(await self.locate(FileKey(key.module, FileKind.MOD)))
        untried = [node for node in holders if node not in tried]
        found = await self.first_metadata(key, untried[: self._limits.max_providers], held_only=True)
        if found is None:
            excluded = self._context.home_bans.avoided(now=trio.current_time()) | {self._context.node} | tried
            homes = self._context.rendezvous.homes(self._mod_key(key.module), excluded)
            with trio.move_on_after(self._limits.all_homes_metadata_timeout):
                found = await self.first_metadata(key, homes, held_only=False)
        return found

    def _usable(self, holders: Iterable[Provider]) -> list[str]:
        """Return the IDs of the other providers, except those that are banned for bad data."""
        bans, now = self._context.provider_bans, trio.current_time()
        others = (holder.node for holder in holders if holder.node != self._context.node)
        return [node for node in others if not bans.is_banned_for_bad_data(node, now=now)]

    async def first_metadata(
        self, key: FileKey, nodes: Sequence[str], *, held_only: bool, first_response_timeout: float | None = None
    ) -> tuple[str, MetadataBody] | None:
        """Get metadata from the first of `nodes` that has it or, unless `held_only` is set, can download it.

        Return that node's ID with the metadata, or None if none of them delivers it.
        """
        first_response_timeout = first_response_timeout or self._limits.provider_metadata_timeout
        for node in nodes:
            try:
                metadata = await self._ask_metadata(
                    node, key, held_only=held_only, first_response_timeout=first_response_timeout
                )
            except PeerError:
                continue
            if metadata is not None:
                return self._cache_response(key, node, metadata)
        return None

    async def _ask_metadata(
        self,
        node: str,
        key: FileKey,
        *,
        held_only: bool,
        first_response_timeout: float,
        on_response: Callable[[str, bool], None] | None = None,
    ) -> MetadataBody | None:
        """Request metadata from one node.

        Return None, without a ban, if the node does not start responding within `first_response_timeout` seconds or
        tells this node to use its own upstream. Raise PeerRefused if it refuses. After any other failure, ban it as a
        home and raise PeerError.
        """
        started = trio.current_time()
        tree, levels = self._tree_state()
        module = key.module
        request = GetMetadata(module.path, module.version, KINDS.index(key.kind), held_only, tree, levels)
        with self._ban_on_failure(node):
            with (
                lag_tolerant_timeout(first_response_timeout) as scope,
                self._directory.forwarding.route(node, request, next(self._route_counter)) as route,
            ):
                response = await self._links.request(*route, deadline=started + self._limits.max_metadata_timeout)
            if scope.cancelled_caught:
                return None
            if on_response is not None:
                on_response(node, response.message == MetadataHead(FETCHING))
            metadata = await self._read(response)
        if metadata is not None:
            self._extend_timeouts(SLOW_HOME_FACTOR * (trio.current_time() - started))
            if metadata.files.mod is not None and response.message.state == FETCHING:
                self._on_fetched(FileKey(module, FileKind.MOD))
        return metadata

    @contextmanager
    def _ban_on_failure(self, node: str) -> Iterator[None]:
        """Time out a metadata request to `node` with PeerError. Ban it as a home after any failure but a refusal.

        The timeout for the whole response grows when other requests are slow too. The homes are then queueing on a
        busy uplink, and avoiding one would only send the same files over that uplink again. It also grows by
        this node's own lag, for which the home is not to blame.

        A hub remains the home for zips. No other home could replace it, so each client would download its own copies.
        """
        try:
            with lag_tolerant_timeout(self._limits.metadata_timeout) as timeout:
                self._timeouts[timeout] = trio.current_time()
                yield
            if timeout.cancelled_caught:
                raise PeerError(node, "timed out")
        except PeerRefused:
            raise
        except PeerError:
            bans = self._slow_hubs if self._directory.forwarding.is_hub(node) else self._context.home_bans
            bans.ban(node, now=trio.current_time(), timed_out=True)
            raise
        finally:
            del self._timeouts[timeout]

    def _extend_timeouts(self, seconds: float) -> None:
        """Extend the timeout of each metadata request in progress to at least `seconds` from its start."""
        if seconds > self._limits.metadata_timeout:
            for timeout, started in self._timeouts.items():
                timeout.deadline = max(timeout.deadline, started + seconds)

    async def _read(self, response: PeerResponse) -> MetadataBody | None:
        head = response.message
        if not isinstance(head, MetadataHead):
            await response.discard()
            raise PeerError(response.node_id, f"unexpected {type(head).__name__} response to a metadata request")
        if head.state == FETCH_YOURSELF:
            await response.discard()
            return None
        try:
            metadata = unpack_metadata(await read_metadata(response))
        except MalformedData as error:
            raise PeerError(response.node_id, str(error)) from error
        for data in (metadata.files.info, metadata.files.mod):
            if data is not None:
                self.metadata_by_peer.add(response.node_id, len(data), files=1)
        return metadata

    def _cache_response(
        self, key: FileKey, node: str, metadata: MetadataBody | None
    ) -> tuple[str, MetadataBody] | None:
        if metadata is None:
            return None
        self._cached_responses[key.module] = (node, metadata)
        return node, metadata

    def _cached_response(self, key: FileKey) -> tuple[str, MetadataBody] | None:
        found = self._cached_responses.get(key.module)
        if found is None:
            return None
        files = found[1].files
        return found if (files.info if key.kind is FileKind.INFO else files.mod) is not None else None

    def forget_response(self, module: ModuleVersion) -> None:
        """Drop the files that came with an earlier response, because they have been used or were wrong."""
        self._cached_responses.pop(module, None)

    # Providers

    async def locate(self, file: FileKey) -> tuple[Provider, ...]:
        """Return the providers of a zip or `.mod` file, according to the first of its homes that responds."""
        return (await self.locate_all([file])).get(file, ())

    async def wait_for_adverts(self, file: FileKey) -> None:
        """In a new mesh, wait briefly if this node is the home of `file` and has not heard of a provider yet."""
        key = key_of_file(self._swarm, file)
        with trio.move_on_after(ADVERT_TIMEOUT):
            while self._is_first_home(key) and not self._directory.server.holders(key):  # noqa: ASYNC110 - no event
                await trio.sleep(ADVERT_POLL_INTERVAL)

    def _is_first_home(self, key: bytes) -> bool:
        return self._context.node in self._context.rendezvous.homes(key)[:1]

    async def locate_all(self, files: Sequence[FileKey]) -> dict[FileKey, tuple[Provider, ...]]:
        """Look up the providers of many files at once. Omit files that are private or have no known provider."""
        return await ask_about_cleared(files, self._directory.may_look_up, self._locate_in_rounds)

    async def _locate_in_rounds(self, files: Sequence[FileKey]) -> dict[FileKey, tuple[Provider, ...]]:
        found: dict[FileKey, tuple[Provider, ...]] = {}
        for start in range(0, len(files), FILES_PER_ROUND):
            keys = {key_of_file(self._swarm, file): file for file in files[start : start + FILES_PER_ROUND]}
            locations = await self._look_up({key: directory_name(file) for key, file in keys.items()})
            for key, location in locations.items():
                if location.holders:
                    found[keys[key]] = location.holders
                    self.last_seen.record(keys[key], location.holders)
        return found

    async def _look_up(self, names: dict[bytes, str]) -> dict[bytes, Location]:
        now = trio.current_time()
        timeout_factor = self._links.adaptive_timeout.factor(now=now)
        search = LookupRound(names, self._context.rendezvous, self._context.home_bans, timeout_factor, now=now)
        async with open_tasks() as nursery:

            async def ask(request: Ask) -> None:
                response = await self._directory.ask(request)
                now = trio.current_time()
                if isinstance(response, LookupReply):
                    start_requests(search.answered(request.ask_id, response, now=now))
                else:
                    start_requests(search.unanswered(request.ask_id, now=now))
                changed.unpark_all()

            def start_requests(asks: list[Ask]) -> None:
                for request in asks:
                    nursery.start_soon(ask, request)

            changed = trio.lowlevel.ParkingLot()
            start_requests(search.start())
            while not search.is_done:
                with trio.move_on_after(seconds_until(search.next_timer())):
                    await changed.park()
                start_requests(search.handle_timer(now=trio.current_time()))
            nursery.cancel_scope.cancel()
        return search.found

    async def likely_peers(self, module: ModuleVersion) -> list[str]:
        """Return the nodes that probably know a module version: the providers and homes of its metadata."""
        holders = await self.locate(FileKey(module, FileKind.MOD)) if not self.is_alone else ()
        homes = self._context.rendezvous.homes(self._mod_key(module))
        return list(dict.fromkeys([*(holder.node for holder in holders), *homes]))

    def _mod_key(self, module: ModuleVersion) -> bytes:
        return key_of_file(self._swarm, FileKey(module, FileKind.MOD))
