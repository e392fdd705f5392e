"""Decides whom to ask for a module that the directory does not index.

The public swarm is asked only through this node's neighbors. In a team, the order is:

1. The likely holders: teammates that have just said that they have the version, or whose catalogs list it.
2. The neighbors.
3. All other members, in a survey (see `survey.py`).
4. For a file, the seeds, even if they were busy in an earlier step.

Catalogs lag behind and some members have none, so they only order the search. No miss is remembered, because a
teammate may get the module at any moment.
"""

from __future__ import annotations

from bisect import bisect
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.race import DEFAULT_HEAD_START, Attempt, NoResult, race
from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.errors import PeerError, PeerRefused
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.mesh.membership.fallback_peers import neighbors
from p2pmods.protocol.directory.rendezvous import homes
from p2pmods.protocol.transfer.messages import WhichByHash

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.response import PeerResponse
    from p2pmods.mesh.membership.bans import PeerBans
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.protocol.directory.rendezvous import View

MAX_LIKELY_HOLDERS: Final = 3  # for one version
MAX_REMEMBERED_VERSIONS: Final = 4096
# Seconds in which a teammate must show that it is online. This is enough for a dial-back to fail.
SILENCE_TIMEOUT: Final = 2.5
HOME_SILENCE_TIMEOUT: Final = 0.5  # the same for its role as a home, which another teammate can take over
CHECK_TIMEOUT: Final = 15.0  # seconds for which a check waits; longer than the link to a dead teammate stays open
CHECK_PAUSE: Final = 10.0  # seconds between checks, because every connection on a slow uplink looks suspicious


class Holders:
    """Chooses the peers to ask for a module version, and sends them requests.

    `view` returns the known directors, and `pollers` the nodes that get their list from this one.
    `announced` returns the members whose catalogs list a version, and `seeds` the known seeds.
    """

    def __init__(
        self,
        links: Links,
        policy: SharingPolicy,
        bans: PeerBans,
        *,
        view: Callable[[], View],
        pollers: Callable[[], Iterable[str]],
        announced: Callable[[ModuleVersion], Iterable[str]],
        is_remote: Callable[[str], bool],
        seeds: Callable[[], frozenset[str]],
    ) -> None:
        self._seeds = seeds
        self.announced = announced
        self.is_remote = is_remote  # whether a node is a teammate that is reached over a VPN
        self._links = links
        self._policy = policy
        self._bans = bans
        self._view = view
        self._pollers = pollers
        self._remembered: BoundedDict[ModuleVersion, tuple[str, ...]] = BoundedDict(MAX_REMEMBERED_VERSIONS)
        self._last_provider = ""
        self._check_wanted = trio.Event()
        self._silent: set[str] = set()  # teammates whose response to a check is overdue
        self._silent_since: dict[str, float] = {}  # the start of each check in progress

    def stages(self, module: ModuleVersion) -> list[list[str]]:
        """Return the peers to ask before a survey, in groups whose members are asked together.

        Each likely holder on the LAN is a group of its own. Remote teammates come last.
        """
        likely, nearby = self.likely(module), self.neighbors()
        if self._last_provider in (nearby if self._policy.is_public else self._links.linked()):
            likely.append(self._last_provider)
        # A teammate that has just failed is left to the survey, so that no step waits for it.
        ban_lists = () if self._policy.is_public else (self._bans.unreachable, self._bans.stalled)
        failed = {node for ban_list in ban_lists for node in ban_list.banned(now=trio.current_time())}
        nodes = [node for node in dict.fromkeys([*likely, *nearby]) if node not in failed]
        local = [node for node in nodes if not self.is_remote(node)]
        groups = [[node] for node in local if node in likely]
        groups.append([node for node in local if node not in likely])
        groups.append([node for node in nodes if node not in local])
        return [group for group in groups if group]

    def likely(self, module: ModuleVersion) -> list[str]:
        """Return a few teammates that probably have the version, best first."""
        if self._policy.is_public:
            return []
        view, linked = self._view(), self._links.linked()
        online = view.directors | linked
        # In crowd mode, most members are leaves, and only their own directors know whether they are online.
        announced = {node for node in self.announced(module) if node in online or view.is_crowded}
        spread = homes(self._links.node_id.encode(), announced, len(announced))
        ranked = sorted(spread, key=lambda node: (node not in online, node not in linked))
        nodes = self._reachable([*self._remembered.get(module, ()), *ranked])
        return sorted(nodes, key=self.is_remote)[:MAX_LIKELY_HOLDERS]

    def neighbors(self) -> list[str]:
        """Return the neighbors, except those that were just found unreachable."""
        return self._reachable(neighbors(self._links, self._view().directors))

    def online(self) -> list[str]:
        """Return the directors and the linked nodes. Every other member is the leaf of one of them."""
        return self._reachable(sorted(self._view().directors | self._links.linked()))

    def seeds(self) -> list[str]:
        """Return the team's online seeds. They can serve files from their buckets, which no survey finds."""
        seeds = self._seeds()
        return [] if self._policy.is_public else [node for node in self.online() if node in seeds]

    def leaves(self) -> list[str]:
        """Return the leaves that keep a link to this node, and that other members therefore reach through it."""
        return sorted(self._links.linked().intersection(self._pollers()) - self._view().directors)

    def gossip_peers(self) -> list[str]:
        """Return the teammates to tell about news, so that it reaches every member if each one passes it on.

        Neighbors alone can form separate groups, or leave a member out. So each director also tells its leaves, and
        the two directors that follow it in the ring of their IDs.
        """
        directors = sorted(self._reachable(self._view().directors))
        start = bisect(directors, self._links.node_id)
        following = (
            [*directors[start:], *directors[:start]][:2] if self._links.node_id in self._view().directors else []
        )
        return self._reachable([*self.neighbors(), *self.leaves(), *following])

    def relays(self) -> list[str]:
        """Return the directors that may reach members that a survey misses, or none if it misses nobody.

        It misses the directors that cannot connect to this node, and the leaves of those that run an older version.
        """
        directors = self._view().directors
        if self._policy.is_public or directors.isdisjoint({*self._bans.relay_only_nodes(), *self._links.outdated}):
            return []
        return sorted(self._links.linked() & directors)

    def remember(self, module: ModuleVersion, node: str) -> None:
        """Record that `node` says that it has files of the version."""
        others = (other for other in self._remembered.get(module, ()) if other != node)
        self._remembered[module] = tuple(sorted((node, *others), key=self.is_remote)[:MAX_LIKELY_HOLDERS])

    def record_delivery(self, node: str) -> None:
        """Record that `node` has delivered a file. It probably has the project's other files too."""
        self._last_provider = node

    def _reachable(self, nodes: Iterable[str]) -> list[str]:
        skipped = self._bans.unreachable_nodes() | self._silent | {self._links.node_id}
        return [node for node in dict.fromkeys(nodes) if node not in skipped]

    def check_teammates(self) -> None:
        """Start to check all teammates at once, because some may have failed together with an upstream host.

        Each step of a command would otherwise find a dead teammate by itself, and their waits would add up.
        """
        if not self._policy.is_public:
            self._check_wanted.set()

    async def run(self) -> None:
        """Carry out the checks until canceled."""
        while True:
            await self._check_wanted.wait()
            async with open_tasks() as tasks:
                for node in self.online():
                    tasks.start_soon(self._check, node)
            await trio.sleep(CHECK_PAUSE)
            self._check_wanted = trio.Event()

    async def _check(self, node: str) -> None:
        self._silent_since[node] = trio.current_time()
        try:
            with suppress(PeerRefused):
                await self._links.ask(node, WhichByHash(()), HOME_SILENCE_TIMEOUT)
        except PeerError:
            self._bans.homes.ban(node, now=trio.current_time(), timed_out=True)
            await self._skip_while_silent(node)
        finally:
            del self._silent_since[node]

    async def _skip_while_silent(self, node: str) -> None:
        """Skip a teammate that exceeds SILENCE_TIMEOUT, until it responds or its link is closed."""
        deadline = trio.current_time() + CHECK_TIMEOUT
        try:
            await (await self.request(node, WhichByHash(()), deadline=deadline)).discard()
        except PeerError:
            if node in self._links.linked():  # Without a link, its ban is enough.
                self._silent.add(node)
                with suppress(PeerError):
                    await (await self._links.request(node, WhichByHash(()), deadline=deadline)).discard()
        finally:
            self._silent.discard(node)

    async def request(self, node: str, message: object, *, deadline: float) -> PeerResponse:
        """Like `Links.request`, but give up early on a teammate that is offline, and avoid a node that has failed.

        A teammate may need time to hash a zip, so one that is late gets a second request that takes no time to
        answer. One that has just failed is still asked if it has a link, but it gets only a moment to respond. The
        time for which a check has already waited counts too.
        """
        has_failed = self._bans.unreachable.is_banned(node, now=trio.current_time())
        link = self._links.table.find(node)

        async def send() -> PeerResponse:
            return await self._links.request(node, message, deadline=deadline)

        async def probe() -> PeerResponse:
            now = trio.current_time()
            left = 0 if has_failed else self._silent_since.get(node, now) + SILENCE_TIMEOUT - now
            with suppress(PeerRefused):
                await self._links.ask(node, WhichByHash(()), max(left, DEFAULT_HEAD_START))
            raise NoResult

        try:
            if self._policy.is_public:
                return await send()
            attempts = Attempt(send, 0 if has_failed else DEFAULT_HEAD_START), Attempt(probe)
            return await race(attempts, close=lambda late: late.discard_nowait())
        except PeerError as error:
            has_reconnected = link is not None and self._links.table.find(node) not in (link, None)
            if not (has_failed or has_reconnected or isinstance(error, PeerRefused)):
                self._bans.unreachable.ban(node, now=trio.current_time())
            raise
