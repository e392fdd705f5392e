"""Asks seeds to copy the files that this node downloaded, so that they stay available when it is switched off.

Each file is offered once, to at most two seeds, which are chosen by rendezvous hashing. Files from more than a day
before the node started are not offered, so that no inventory of the cache crosses the network. In the public swarm,
anyone can claim to be a seed, so only seeds on a private network are used.

A download does not show which project it is for. So nothing is offered in a team from which a project may be hidden,
and its seeds copy only the files that this node announces.
"""

from __future__ import annotations

import math
from collections import deque
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.backoff import Backoff, FailureLog
from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.errors import PeerError
from p2pmods.mesh.directory.keys import directory_name, key_of_file
from p2pmods.protocol.directory.messages import MAX_NAME, MAX_REPLICATE_FILES, Replicate, ReplicateAck
from p2pmods.protocol.directory.rendezvous import Rendezvous, homes

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.go.gomod.module import FileKey
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.membership.node_records import NodeRecords
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.protocol.directory.limits import SeedLimits
    from p2pmods.protocol.identity.swarm import Swarm

SEEDS_PER_FILE: Final = 2
POLL_INTERVAL: Final = 5.0  # seconds between checks for due retries
IDLE_POLL_INTERVAL: Final = 60.0  # seconds between checks for new seeds that `wake` has not reported
BATCH_DELAY: Final = 0.1  # seconds for which files are collected into one batch
RETRY_DELAY: Final = 30.0  # seconds until the first retry of a seed that did not respond or was full
REQUEST_TIMEOUT: Final = 5.0  # seconds


class SeedRequests:
    """A background task that offers newly downloaded files to seeds.

    `rendezvous` has the known directors. `is_local_or_internal(host)` says whether an address is on a private
    network.
    """

    def __init__(
        self,
        swarm: Swarm,
        links: Links,
        records: NodeRecords,
        rendezvous: Rendezvous,
        is_local_or_internal: Callable[[str], bool],
        policy: SharingPolicy,
        limits: SeedLimits,
    ) -> None:
        self._limits = limits
        self._swarm = swarm
        self._links = links
        self._records = records
        self._rendezvous = rendezvous
        self._is_local_or_internal = is_local_or_internal
        self._policy = policy
        self._files: deque[FileKey] = deque()
        self._known: set[FileKey] = set()
        self._count = 0  # the number of files ever added, including those dropped from `_files`
        # for each seed, the position in that sequence up to which it has been offered files
        self._offered_up_to: dict[str, int] = {}
        self._failures: dict[str, int] = {}  # consecutive failures of each seed
        self._failure_log = FailureLog("failed to offer new files to a seed; will retry")
        self._not_before: dict[str, float] = {}
        self._private_seeds: set[str] = set()  # seeds whose links show that they are on a private network
        self._being_served: set[str] = set()  # seeds with a running `_serve_seed` task
        self._woken = trio.Event()

    def fetched(self, key: FileKey) -> None:
        """Queue a file that this node has downloaded and shares."""
        if key in self._known or len(directory_name(key)) > MAX_NAME:
            return
        if len(self._files) >= self._limits.max_remembered_files:
            self._known.discard(self._files.popleft())
        self._files.append(key)
        self._known.add(key)
        self._count += 1
        self._woken.set()

    def seeds(self) -> list[str]:
        """Return the known seeds that are directors, excluding this node."""
        own_id = self._links.node_id
        return sorted(node for node in self._records.seeds & self._rendezvous.directors if node != own_id)

    def wake(self) -> None:
        """Look for new seeds, because the directors or their records have changed."""
        self._woken.set()

    async def run(self) -> None:
        async with open_tasks() as nursery:
            while True:
                self._woken = trio.Event()
                self._offered_up_to = {
                    node: position for node, position in self._offered_up_to.items() if node in self._records.seeds
                }
                self._private_seeds &= self._records.seeds
                self._failures = {node: n for node, n in self._failures.items() if node in self._records.seeds}
                self._not_before = {node: at for node, at in self._not_before.items() if at > trio.current_time()}
                for node in self.seeds():
                    is_due = self._not_before.get(node, -math.inf) <= trio.current_time()
                    if is_due and node not in self._being_served:
                        self._being_served.add(node)
                        nursery.start_soon(self._serve_seed, node)
                is_behind = any(self._offered_up_to.get(node, 0) < self._count for node in self.seeds())
                with trio.move_on_after(POLL_INTERVAL if is_behind else IDLE_POLL_INTERVAL):
                    await self._woken.wait()
                await trio.sleep(BATCH_DELAY)

    async def _serve_seed(self, node: str) -> None:
        """Offer all new files to a seed. Each seed has its own task, so that a slow one does not delay the others."""
        self._not_before.pop(node, None)
        try:
            if not self._policy.is_public or await self._was_known_private(node):
                while self._offered_up_to.get(node, 0) < self._count:
                    await self._offer_batch(node)
        except PeerError as error:
            self._failures[node] = self._failures.get(node, 0) + 1
            delay = Backoff(RETRY_DELAY).delay(self._failures[node])
            self._not_before[node] = trio.current_time() + delay
            if node in self._eligible_seeds():  # It is normal that a seed outside the LAN is not used.
                self._failure_log.failed(error.reason, seed=node, retry_in_s=delay)
        else:
            self._failures.pop(node, None)
        finally:
            self._being_served.discard(node)

    async def _was_known_private(self, node: str) -> bool:
        """Return whether the seed was already known to be on a private network. Raise PeerError if it is not on one.

        A newly confirmed seed changes the ranking, so it is served in the next round.
        """
        await self._check_private(node)
        if node in self._private_seeds:
            return True
        self._private_seeds.add(node)
        self._woken.set()
        return False

    def _eligible_seeds(self) -> list[str]:
        """Return the seeds among which files are distributed.

        In the public swarm, they must be on a private network.
        """
        return [node for node in self.seeds() if not self._policy.is_public or node in self._private_seeds]

    async def _offer_batch(self, node: str) -> None:
        seeds = self._eligible_seeds()
        position = max(self._offered_up_to.get(node, 0), self._count - len(self._files))
        names: list[str] = []
        ends: list[int] = []  # the position in the sequence of all files that follows each name
        end = position
        for key in list(self._files)[position - self._count + len(self._files) :]:
            end += 1
            is_its_seed = node in homes(key_of_file(self._swarm, key), seeds, SEEDS_PER_FILE)
            if is_its_seed and self._policy.may_look_up(key.module.path):  # One private path would block the batch.
                names.append(directory_name(key))
                ends.append(end)
            if len(names) == MAX_REPLICATE_FILES:
                break
        if names and not await self._policy.may_tell_seeds():
            names = []
        accepted = await self._offer(node, names) if names else 0
        if accepted == len(names):
            self._offered_up_to[node] = end
            return
        self._offered_up_to[node] = ends[accepted - 1] if accepted else position
        raise PeerError(node, "the seed's copy queue is full")

    async def _offer(self, node: str, names: list[str]) -> int:
        """Offer files to a seed, and return how many it accepted. Raise PeerError on failure."""
        deadline = trio.current_time() + REQUEST_TIMEOUT
        request = Replicate(tuple(names))
        response = await self._links.request(node, request, deadline=deadline, not_over=self._policy.vpn_addresses)
        await response.discard()
        if not isinstance(response.message, ReplicateAck) or response.message.accepted > len(names):
            raise PeerError(node, "unexpected response")
        return response.message.accepted

    async def _check_private(self, node: str) -> None:
        """Raise PeerError unless the link shows that the seed has a private address."""
        if self._links.host(node) is None:
            await self._offer(node, [])  # Open a link without revealing any file name.
        if not self._is_local_or_internal(self._links.host(node) or ""):
            self._private_seeds.discard(node)
            raise PeerError(node, "the seed is not on a private network")
