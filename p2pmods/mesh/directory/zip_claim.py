"""Claims: for each zip that this node is trying to get, where the directory says to get it."""

from __future__ import annotations

from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.concurrency.timers import seconds_until
from p2pmods.errors import PeerError
from p2pmods.protocol.directory.actions import Ask, Tell
from p2pmods.protocol.directory.claimant import ClaimAction, Claimant, FetchFrom, GoUpstream, HeldLease, Relay, Settle
from p2pmods.protocol.directory.home_query import ClaimContext, WantedZip
from p2pmods.protocol.directory.messages import FAILED as GIVEN_UP
from p2pmods.protocol.directory.messages import NO_UPSTREAM, Ability, Holding, Stop
from p2pmods.upstream.errors import Unreachable

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator, Sequence

    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.mesh.directory.service import DirectoryClient
    from p2pmods.mesh.transfer.streaming_gate import Gate
    from p2pmods.protocol.identity.swarm import Swarm

ZipSource = FetchFrom | Relay | GoUpstream

LOOK: Final = 0.1  # seconds between two checks in `settled`

# How a claim ended: with the zip from a peer that holds it or is fetching it, from upstream, or without it.
HOLDER: Final = "holder"
FETCHER: Final = "fetcher"
FOR_ALL: Final = "upstream-for-all"
ALONE: Final = "upstream-alone"
FAILED: Final = "failed"
OUTCOMES: Final = (HOLDER, FETCHER, FOR_ALL, ALONE, FAILED)

log = structlog.get_logger()


class ClaimDriver:
    """Drives one Claimant, while `run` runs in `nursery`. `outcome` is one of OUTCOMES."""

    def __init__(self, module: str, machine: Claimant, directory: DirectoryClient, nursery: trio.Nursery) -> None:
        self.outcome = FAILED
        self._module = module
        self._machine = machine
        self._directory = directory
        self._nursery = nursery
        self._next: ZipSource | None = None  # the latest choice, until `next_source` returns it
        self._scope = trio.CancelScope()  # of the download from the source that it returned last
        self._changes = trio.lowlevel.ParkingLot()
        self._is_obtained = False
        self._is_over = False

    async def run(self) -> None:
        """Run the machine's timers until cancelled."""
        while True:
            self._carry_out(self._machine.handle_timer(now=trio.current_time()))
            with trio.move_on_after(seconds_until(self._machine.next_timer(now=trio.current_time()))):
                await self._changes.park()

    async def next_source(self) -> ZipSource:
        """Wait until the machine chooses where to get the zip, to be done in a `trying` block."""
        while self._next is None:
            await self._changes.park()
        source, self._next, self._scope = self._next, None, trio.CancelScope()
        log.debug("trying zip source", module=self._module, way=type(source).__name__, detail=_detail(source))
        return source

    @contextmanager
    def trying(self, source: ZipSource) -> Iterator[None]:
        """The block gets the zip from `source`, the latest choice. When it comes to its end, the zip is here.

        It is cancelled when the machine chooses another source. Its PeerError ends here and makes the machine choose
        again. Any other error is final: the upstream failed.
        """
        with self._scope:
            try:
                yield
            except PeerError as error:
                log.debug("zip source failed", module=self._module, reason=str(error))
                if not self._scope.cancel_called:  # else the machine has chosen anew, and would blame that choice
                    self._carry_out(self._machine.lost(now=trio.current_time()))
            else:
                self.outcome, self._is_obtained = _outcome(source), True

    def received(self, count: int) -> None:
        """`count` bytes came from a peer."""
        self._machine.received(count, now=trio.current_time())

    def complete(self) -> None:
        """The last byte came from a peer; the zip is being verified."""
        self._machine.complete(now=trio.current_time())

    def progress(self, size: int, shown: int, limited: float) -> None:
        """The upstream has sent `size` bytes in all; the homes are told the rest, see `HeldLease.progress`."""
        self._machine.progress(size, shown, limited, now=trio.current_time())

    def release_if_shut(self, held_lease: HeldLease, gate: Gate) -> None:
        """Release the lease as soon as it is clear that peers will get nothing. The fetch goes on for this node."""
        self._nursery.start_soon(self._release_if_shut, held_lease, gate)

    async def _release_if_shut(self, held_lease: HeldLease, gate: Gate) -> None:
        if not await gate.wait_decided():
            self._directory.tell_soon(held_lease.release(GIVEN_UP))

    def finished(self, holding: Holding | None) -> None:
        """The zip is here. `holding` is the advert if others can get it from here, else None."""
        self._is_over = True
        self._directory.tell_soon(self._machine.finished(holding))

    def leave(self, *, out_of_reach: bool = False) -> None:
        """End the claim, as a failure if the zip is not here. `out_of_reach`: the upstream was unreachable."""
        if not self._is_over:
            self._is_over = True
            machine = self._machine
            self._directory.tell_soon(
                machine.finished() if self._is_obtained else machine.failed(out_of_reach=out_of_reach)
            )

    async def node_leaves(self) -> None:
        """The node stops: release the lease at the homes."""
        if not self._is_over:
            self._is_over = True
            async with trio.open_nursery() as nursery:
                for action in self._machine.leave():
                    if isinstance(action, Tell):
                        nursery.start_soon(self._directory.tell, action)

    def stopped(self, home: str, stop: Stop) -> None:
        """A home says that another fetcher continues. Ignored if the zip is here already."""
        if not self._is_obtained:
            self._carry_out(self._machine.stopped(home, stop, now=trio.current_time()))

    def wake(self) -> None:
        """The machine slept."""
        self._carry_out(self._machine.wake(now=trio.current_time()))

    def moved(self) -> None:
        """The network changed."""
        if not self._is_obtained:
            self._carry_out(self._machine.moved(now=trio.current_time()))

    def look(self) -> None:
        """Check the machine's timers again: what it waits for may have happened."""
        self._changes.unpark_all()

    async def _ask(self, ask: Ask) -> None:
        answer = await self._directory.ask(ask)
        now = trio.current_time()
        if answer is None:
            self._carry_out(self._machine.unanswered(ask.ask, now=now))
        else:
            self._carry_out(self._machine.answered(ask.ask, answer, now=now))
        self.look()

    def _carry_out(self, actions: Sequence[ClaimAction]) -> None:
        if self._is_over:
            return
        self._directory.tell_soon(actions)
        for action in actions:
            if isinstance(action, Ask):
                self._nursery.start_soon(self._ask, action)
            elif isinstance(action, ZipSource | Settle):
                self._next = None if isinstance(action, Settle) else action
                self._scope.cancel()
        if actions:
            self._changes.unpark_all()


class OpenClaims:
    """All claims of this node, and the events that concern them all.

    `ability` returns how well this node can fetch for others, `record` its signed record.
    """

    def __init__(
        self,
        swarm: Swarm,
        directory: DirectoryClient,
        claim_context: ClaimContext,
        ability: Callable[[], Ability],
        record: Callable[[], bytes],
    ) -> None:
        self._swarm = swarm
        self._directory = directory
        self._context = claim_context
        self._ability = ability
        self._record = record
        self._claims: dict[bytes, ClaimDriver] = {}
        self.outcomes = dict.fromkeys(OUTCOMES, 0)  # counts since the start

    async def settled(self) -> None:
        """After a start or a change of network, wait until the node has had time to meet others."""
        settled_at = self._context.cold_start.settled_at
        while (left := settled_at() - trio.current_time()) > 0:  # noqa: ASYNC110 - who is met moves it
            await trio.sleep(min(left, LOOK))

    @asynccontextmanager
    async def claim(self, module: ModuleVersion, *, is_failing: bool = False) -> AsyncIterator[ClaimDriver]:
        """A claim for the zip of `module` while the block runs. `is_failing`: the own upstream failed."""
        key = self._swarm.object_key(module)
        ability = self._ability()
        if is_failing:
            ability = Ability(NO_UPSTREAM, ability.flags, ability.success)
        wanted = WantedZip(key, str(module), ability, self._record())
        machine = Claimant(wanted, self._context, now=trio.current_time())
        failure: Exception | None = None
        async with trio.open_nursery() as nursery:
            claim = ClaimDriver(str(module), machine, self._directory, nursery)
            self._claims[key] = claim
            nursery.start_soon(claim.run)
            try:
                yield claim
            except Exception as error:  # the nursery would wrap the block's exception in a group
                failure = error
            finally:
                claim.leave(out_of_reach=isinstance(failure, Unreachable))
                self.outcomes[claim.outcome] += 1
                nursery.cancel_scope.cancel()
                if self._claims.get(key) is claim:
                    del self._claims[key]
        if failure is not None:
            raise failure

    def stopped(self, home: str, stop: Stop) -> None:
        """A home says that another node fetches what this node is fetching."""
        claim = self._claims.get(stop.key)
        if claim is not None:
            claim.stopped(home, stop)

    async def leave(self) -> None:
        """The node stops: release its leases, so that others can fetch."""
        async with trio.open_nursery() as nursery:
            for claim in self._claims.values():
                nursery.start_soon(claim.node_leaves)

    def wake(self) -> None:
        """The machine slept."""
        for claim in list(self._claims.values()):
            claim.wake()

    def linked(self) -> None:
        """There is a new link: claims that wait for one may go on."""
        for claim in self._claims.values():
            claim.look()

    def moved(self, *, was_alone: bool) -> None:
        """The network changed."""
        self._context.cold_start.moved(now=trio.current_time(), was_alone=was_alone)
        for claim in list(self._claims.values()):
            claim.moved()


def _outcome(source: ZipSource) -> str:
    match source:
        case FetchFrom():
            return HOLDER
        case Relay():
            return FETCHER
        case GoUpstream(held_lease):
            return ALONE if held_lease is None else FOR_ALL


def _detail(source: ZipSource) -> str:
    match source:
        case FetchFrom(holders):
            return f"{len(holders)} providers"
        case Relay(growing):
            return f"fetcher {growing.fetcher[:8]}"
        case GoUpstream(held_lease):
            return "without a lease" if held_lease is None else f"lease granted by {held_lease.terms.home[:8]}"
