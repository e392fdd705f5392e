"""Simulate a large team, and count the requests and new connections that it takes to find a private module.

Run `python -m simulations.large_team`. Each member runs the product's code for choosing holders, surveys, manifests,
version lists and requests by hash. The links and the clock are simulated, and the roles are fixed: the first members
that accept connections are directors, and every other member is a leaf of three of them.
"""

from __future__ import annotations

import argparse
import random
from collections import Counter
from dataclasses import dataclass, field
from functools import partial
from statistics import mean
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

import trio
import trio.testing
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.base.errors import PeerError, PeerRefused
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.directory.neighbor_queries import NeighborVersions, TeamManifests
from p2pmods.mesh.membership.bans import PeerBans
from p2pmods.mesh.membership.fallback_peers import MAX_NEIGHBORS
from p2pmods.mesh.messages import FindFor
from p2pmods.mesh.search.holders import Holders
from p2pmods.mesh.search.survey import Surveys
from p2pmods.mesh.transfer.by_hash import HashClient
from p2pmods.mesh.transfer.byte_counts import ByteCounts
from p2pmods.protocol.directory.rendezvous import View, homes
from p2pmods.protocol.directory.slow_peer import ReceiveRate, SlowPeerLimits
from p2pmods.protocol.identity.key import id_from_public_key
from p2pmods.protocol.membership.director_seats import Seats
from p2pmods.protocol.transfer import bitfield
from p2pmods.protocol.transfer.limits import DownloadLimits
from p2pmods.protocol.transfer.messages import (
    NOT_HELD,
    FileHead,
    GetByHash,
    GetVersions,
    Have,
    ManifestReply,
    Versions,
    WhichByHash,
)
from p2pmods.protocol.transfer.survey_messages import Survey
from p2pmods.protocol.wire.events import Code
from p2pmods.sources.upstream.sink import BytesSink
from p2pmods.store.trust.manifest import Manifest, sign_manifest
from simulations.internal_errors import fail_on_internal_errors

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

ROUND_TRIP: Final = 0.002  # seconds
DIGEST: Final = bytes(32)
GO_CONCURRENCY: Final = 10  # modules that the simulated `go` command requests at once
_SIGNER: Final = Ed25519PrivateKey.from_private_bytes(bytes(32))


@dataclass
class SimulatedRequest:
    """One request, as the `PeerRequest` of its handler. It then becomes the `PeerResponse` of its sender."""

    peer: str
    node_id: str
    message: Any
    local_host: str = ""
    length: int | None = None
    head: trio.Event = field(default_factory=trio.Event)
    refusal: PeerRefused | None = None

    def __post_init__(self) -> None:
        self._send, self._body = trio.open_memory_channel[bytes](1000)
        self._link = self
        self.send = self._send.send
        self.end = self._send.aclose

    async def reply_stream(self, message: object, _length: int | None = None) -> None:
        self.message = message
        self.head.set()

    async def reply(self, message: object) -> None:
        await self.reply_stream(message)
        await self.end()

    async def refuse(self, code: int, text: str) -> None:
        self.refusal = PeerRefused(self.node_id, code, text)
        self.head.set()

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self._body

    def discard_nowait(self) -> None:
        pass

    async def discard(self) -> None:
        pass


class Member:
    """One member, which is also its own `Links`, `SharingPolicy` and `FilesForPeers`."""

    is_public = False

    def __init__(self, team: Team, node_id: str, *, is_firewalled: bool, is_old: bool) -> None:
        self.node_id = node_id
        self.is_firewalled = is_firewalled
        self.is_old = is_old
        self.is_silent = False  # whether it drops all packets
        self.is_remote = False
        self.has_catalogs = True
        self.modules: set[ModuleVersion] = set()
        self.links: set[str] = set()
        self.table = SimpleNamespace(find=lambda node: node if node in self.links else None)
        self.leaves: set[str] = set()
        self.outdated: set[str] = set()
        self._team = team
        self._handlers: dict[type, Any] = {}
        self.on = self._handlers.__setitem__
        self.handler_for = self._handlers.get
        self.is_team_module = self.is_serving_over = self.may_send = lambda _: True
        this: Any = self
        bans = PeerBans(node_id, self.linked)
        self.holders = Holders(
            this,
            this,
            bans,
            view=lambda: team.view,
            pollers=lambda: self.leaves,
            announced=lambda module: team.announced.get(module, ()) if self.has_catalogs else (),
            is_remote=lambda node: team.members[node].is_remote,
            seeds=frozenset,
        )
        self.surveys = Surveys(this, self.holders, this, bans)
        self.manifests = TeamManifests(this, self.holders, self.surveys, this, this)
        self.version_lists = NeighborVersions(this, tuple, this, self.surveys, lambda _path: [], this)
        rate = ReceiveRate(SlowPeerLimits())
        self.by_hash = HashClient(self.holders, self.surveys, this, ByteCounts(), bans, rate, DownloadLimits())
        self.on(GetByHash, self._send_file)
        self.on(FindFor, self._relay)
        self.on(WhichByHash, self._send_inventory)
        self.on(GetVersions, self._send_versions)  # The product's handler uses a thread, which has no simulated time.
        if is_old:
            del self._handlers[Survey]

    def linked(self) -> frozenset[str]:
        return frozenset(self.links)

    async def request(self, node: str, message: object, *, deadline: float) -> SimulatedRequest:
        other = self._team.members[node]
        with trio.move_on_at(deadline):
            if other.is_silent or (self.is_firewalled and other.is_firewalled):
                await trio.sleep_forever()
            if node not in self.links:
                self._team.link(self, other)
                self._team.counts["connections"] += 1
                await trio.sleep(4 * ROUND_TRIP)
            self._team.counts["requests"] += 1
            await trio.sleep(ROUND_TRIP)
            if (handler := other.handler_for(type(message))) is None:
                self.outdated.add(node)
                raise PeerRefused(node, Code.UNKNOWN, "")
            exchange = SimulatedRequest(self.node_id, node, message)
            self._team.nursery.start_soon(handler, exchange)
            await exchange.head.wait()
            if exchange.refusal is not None:
                raise exchange.refusal
            return exchange
        raise PeerError(node, "timed out")

    async def ask(self, node: str, message: object, seconds: float) -> Any:
        return (await self.request(node, message, deadline=trio.current_time() + seconds)).message

    async def signed_manifest(self, module: ModuleVersion, *, or_copy: bool) -> ManifestReply | None:
        if module not in self.modules:
            return None
        return ManifestReply(sign_manifest(Manifest(module, hash_go_mod(b""), None), _SIGNER).note, b"")

    async def _send_file(self, call: SimulatedRequest) -> None:
        has_it = call.message.module in self.modules
        await (call.reply(FileHead(None, None)) if has_it else call.refuse(NOT_HELD, ""))

    async def _relay(self, call: SimulatedRequest) -> None:
        if await self.fetch(call.message.key, allow_relay=False):
            self.modules.add(call.message.module)
        await self._send_file(call)

    async def _send_inventory(self, call: SimulatedRequest) -> None:
        files = call.message.files
        available = sum((file.module in self.modules) << number for number, file in enumerate(files))
        await call.reply(Have(bitfield.pack(available, len(files))))

    async def _send_versions(self, call: SimulatedRequest) -> None:
        await call.reply(Versions(tuple(item.version for item in self.modules if item.path == call.message.path)))

    async def fetch(self, key: FileKey, *, allow_relay: bool = True) -> str | None:
        """Return the node that delivers the file, or None."""
        try:
            return await self.by_hash.fetch(key, DIGEST, BytesSink(), allow_relay=allow_relay)
        except PeerError:
            return None

    async def has_manifest(self, module: ModuleVersion) -> bool:
        senders = []

        def on_reply(node: str, _reply: ManifestReply) -> bool:
            senders.append(node)
            return True

        await self.manifests.ask(module, on_reply)
        return bool(senders)

    async def download(self, module: ModuleVersion) -> bool:
        """Request the manifest, and then the `.mod` and the zip by hash. Stop at the first file that is missing."""
        await self.has_manifest(module)
        for kind in (FileKind.MOD, FileKind.ZIP):
            if await self.fetch(FileKey(module, kind)) is None:
                return False
        return True


class Team:
    """A team of `size` members, of which these shares accept no connections or know no surveys.

    Only leaves are old, because the leaves of three old directors are reached only through catalogs and relays.
    """

    def __init__(
        self, nursery: trio.Nursery, size: int, rng: random.Random, *, firewalled: float = 0.0, old: float = 0.0
    ) -> None:
        self.nursery = nursery
        self.counts = Counter[str]()
        self.announced: dict[ModuleVersion, list[str]] = {}
        self.members: dict[str, Member] = {}
        directors: list[str] = []
        for number in range(size):
            node = id_from_public_key(rng.randbytes(32))
            is_firewalled = number >= 3 and rng.random() < firewalled
            if is_director := not is_firewalled and len(directors) < Seats().target:
                directors.append(node)
            is_old = rng.random() < old and not is_director
            self.members[node] = member = Member(self, node, is_firewalled=is_firewalled, is_old=is_old)
            nursery.start_soon(member.surveys.run)
        self.view = View(frozenset(directors), is_crowded=len(directors) >= Seats().crowd_threshold)
        for node, member in self.members.items():
            if node in directors:
                for other in rng.sample(directors, min(MAX_NEIGHBORS // 2, len(directors))):
                    self.link(member, self.members[other])
            else:
                for director in homes(node.encode(), directors):
                    self.link(member, self.members[director])
                    self.members[director].leaves.add(node)

    def link(self, first: Member, second: Member) -> None:
        if first is not second:
            first.links.add(second.node_id)
            second.links.add(first.node_id)


def simulate(scenario: Callable[[trio.Nursery], Awaitable[Any]]) -> Any:
    """Run `scenario` with a simulated clock, and return its result."""
    outcome = SimpleNamespace()

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            outcome.result = await scenario(nursery)
            nursery.cancel_scope.cancel()

    with fail_on_internal_errors():
        trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    return outcome.result


async def download_all(member: Member, modules: list[ModuleVersion]) -> int:
    """Download the modules a few at a time, and return how many were found."""
    remaining = iter(modules)
    found = []

    async def work() -> None:
        for module in remaining:
            found.append(await member.download(module))  # noqa: PERF401

    async with trio.open_nursery() as nursery:
        for _ in range(GO_CONCURRENCY):
            nursery.start_soon(work)
    return sum(found)


# Each case has the number of modules, and whether a member has them and has announced them.
CASES: Final = {
    "hit, in a catalog": (1, True, True),
    "hit, in no catalog": (1, True, False),
    "100 hits, in no catalog": (100, True, False),
    "miss": (1, False, False),
    "4 misses at once": (4, False, False),
    "100 misses": (100, False, False),
}


async def measure(size: int, case: str, seed: int, nursery: trio.Nursery) -> tuple[float, ...]:
    """Return the share of modules found, the requests in the whole team, the new connections and the seconds."""
    count, is_held, is_announced = CASES[case]
    rng = random.Random(seed)
    team = Team(nursery, size, rng)
    requester, holder = rng.sample(list(team.members.values()), 2)
    modules = [ModuleVersion(f"corp.example/m{number}", "v1.0.0") for number in range(count)]
    holder.modules = set(modules if is_held else ())
    team.announced = {module: [holder.node_id] for module in modules if is_announced}
    start = trio.current_time()
    found = await download_all(requester, modules)
    seconds = trio.current_time() - start
    await trio.sleep(60)  # A survey continues after its first answer.
    return found / count, team.counts["requests"], team.counts["connections"], seconds


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m simulations.large_team", description=__doc__)
    parser.add_argument("--members", type=int, default=200, metavar="N", help="simulate N members (default: 200)")
    parser.add_argument("--seeds", type=int, default=4, metavar="N", help="average over N teams (default: 4)")
    options = parser.parse_args()
    print(f"{'':24} found  requests  per module  new connections  seconds")
    for case, (count, *_) in CASES.items():
        results = [simulate(partial(measure, options.members, case, seed)) for seed in range(options.seeds)]
        found, requests, connections, seconds = map(mean, zip(*results, strict=True))
        figures = f"{requests:9,.0f} {requests / count:11,.0f} {connections:16,.0f} {seconds:8.2f}"
        print(f"{case:24} {found:5.0%} {figures}", flush=True)


if __name__ == "__main__":
    main()
