"""An office full of nodes that want the same modules: the directory's machines on the virtual network."""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Final

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.errors import MalformedData
from p2pmods.protocol.directory.limits import DirectoryLimits
from p2pmods.protocol.directory.messages import DATABASE, PROXY, UPLOADS, Ability
from p2pmods.protocol.directory.slow_peer import PatienceLimits
from p2pmods.protocol.identity.key import node_id, public_bytes
from p2pmods.protocol.identity.records import DIRECTOR, Endpoint, NodeRecord, sign_record
from simulations.virtual.bandwidth import Line
from simulations.virtual.conditions import LAN
from simulations.virtual.directory_node import RoomMember, RoomNode
from simulations.virtual.network import Network

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from simulations.virtual.conditions import Conditions
    from simulations.virtual.directory_node import RoomDownload

ABLE: Final = Ability(PROXY, DATABASE | UPLOADS, 10)
UNABLE: Final = Ability(PROXY, UPLOADS, 10)  # its GOSUMDB is off
MODULE: Final = "example.com/m@v1.0.0"


def member(number: int) -> RoomMember:
    """The member with this number, always the same."""
    key = Ed25519PrivateKey.from_private_bytes(hashlib.sha256(b"member %d" % number).digest())
    endpoint = Endpoint(f"10.9.{number >> 8 & 255}.{number & 255}", 7000)
    record = NodeRecord(public_bytes(key), bytes(8), 0, (endpoint,), DIRECTOR)
    return RoomMember(key, node_id(key), sign_record(record, key).raw, ABLE)


class VirtualRoom:
    """`nodes` members. The first `directors` of them (by default at most 64) are directors, known to all."""

    def __init__(
        self,
        nodes: int,
        *,
        seed: int = 1,
        directors: int | None = None,
        conditions: Conditions = LAN,
        patience: PatienceLimits | None = None,
        limits: DirectoryLimits | None = None,
    ) -> None:
        self.limits = limits or DirectoryLimits()
        self.patience = patience or PatienceLimits()
        self.network = Network(seed, conditions)
        self.members = [member(number) for number in range(nodes)]
        self.directors = frozenset(m.id for m in self.members[: min(nodes, 64) if directors is None else directors])
        self.views: dict[str, frozenset[str]] = {}  # the directors that a node knows, if not `directors`
        self.cold = False  # whether a node that starts waits until it knows others
        self.size = 4 << 20  # bytes of every zip
        self.first_byte = 0.3  # seconds until upstream begins to answer
        self.upstream_takes = 4.0  # seconds for the whole download, if no line is slower
        self.uplink = Line()  # to the upstream, for all
        self.lan = Line()  # between the nodes, for all, as Wi-Fi is
        self.silent_until = 0.0  # the upstream sends nothing before that time
        self.refuses_until = 0.0  # the same, and says so: 429
        self.only_whole = False  # a fetcher gives nothing before it has all, as behind a password
        self.link_breaks_after = 0.3  # seconds until a node notices that its peer was killed
        self.detection = 3.0  # seconds until the membership notices a death
        self.spread = 0.0  # seconds more, at most, by which some nodes notice it later
        self.lost_copies = 0  # downloads from upstream by nodes that were killed
        self.lost_sent = 0.0  # and what upstream sent for them, in zips
        for one in self.members:
            self.network.add(one.id, self._starter(one))

    def __getitem__(self, number: int | str) -> RoomNode:
        """The running node with this number or id."""
        name = self.members[number].id if isinstance(number, int) else number
        program = self.network.nodes[name].program
        assert isinstance(program, RoomNode)
        return program

    def member(self, name: str) -> RoomMember:
        """The member with this id."""
        return next(one for one in self.members if one.id == name)

    def key_of(self, module: str) -> bytes:
        """The lookup key of a path@version. Raises MalformedData for anything else."""
        if "@" not in module:
            raise MalformedData("module", "no version")
        return hashlib.sha256(module.encode()).digest()[:16]

    def seen_by(self, node: str) -> frozenset[str]:
        """The directors that `node` knows."""
        return self.views.get(node, self.directors)

    def random_id(self) -> str:
        """The id of a random member."""
        return self.members[self.network.rng.randrange(len(self.members))].id

    def homes(self, module: str = MODULE) -> tuple[str, ...]:
        """The homes of a module, in the view that all share."""
        return self[self.up()[0]].rendezvous.homes(self.key_of(module))

    def is_up(self, name: str) -> bool:
        """Whether the node runs."""
        return self.network.nodes[name].is_up

    def up(self) -> list[str]:
        """The ids of the nodes that run."""
        return [m.id for m in self.members if self.network.nodes[m.id].is_up]

    # What happens to the nodes.

    def want(self, who: Iterable[int | str], module: str = MODULE) -> None:
        """All of `who` claim the module now."""
        for number in who:
            name = self.members[number].id if isinstance(number, int) else number
            self._want(name, module)

    def send(self, sender: str, receiver: str, message: object) -> None:
        """`sender` forges a claim or a notice."""
        self.network.touch(sender, lambda _, now: self[sender].send(receiver, message, now=now))

    def kill(self, name: str) -> None:
        """Kill a node; the others' membership notices it a little later."""
        for download in self[name].downloads.values():
            self[name].end_upstream(download, self.network.clock(name))
            self.lost_copies += download.copies
            self.lost_sent += download.sent
        self.network.crash(name)
        self.directors -= {name}
        for other in self.up():
            self._later(self.detection, lambda other=other: self._tell(other))  # type: ignore[misc]
            self._later(self.link_breaks_after, lambda other=other: self._break_link(other, name))  # type: ignore[misc]

    def stop(self, name: str) -> None:
        """The node shuts down: it releases its leases, and is gone."""
        self.network.touch(name, lambda _, now: self[name].leave(now=now))
        self.kill(name)

    def partition(self, *groups: set[str]) -> None:
        """Separate the groups; after a while the membership of each sees only its own."""
        self.network.partition(*groups)
        for group in groups:
            self.views.update(dict.fromkeys(group, self.directors & group))
        self.network.at(self.network.now + self.detection, self.tell_all)

    def heal(self) -> None:
        """End the partition; after a while the membership sees all nodes again."""
        self.network.heal()
        self.views.clear()
        self.network.at(self.network.now + self.detection, self.tell_all)

    def tell_all(self) -> None:
        """Give every node the present view of the directors."""
        for name in self.up():
            self._tell(name)

    # The results.

    def downloads(self, module: str = MODULE) -> dict[str, RoomDownload]:
        """The downloads of a module, by running node."""
        key = self.key_of(module)
        return {name: self[name].downloads[key] for name in self.up() if key in self[name].downloads}

    def fetchers(self, module: str = MODULE) -> list[str]:
        """The nodes that fetch the module under a lease now."""
        key = self.key_of(module)
        return [name for name in self.up() if key in self[name].fetching]

    def copies(self) -> int:
        """The number of downloads from upstream that were begun, by all nodes."""
        alive = sum(d.copies for name in self.up() for d in self[name].downloads.values())
        return alive + self.lost_copies

    def sent(self) -> float:
        """What upstream sent for the downloads that ended, in zips, broken-off answers included."""
        return self.lost_sent + sum(d.sent for name in self.up() for d in self[name].downloads.values())

    def run_until_all_have_it(self, module: str = MODULE, *, within: float = 60.0) -> float | None:
        """Run until every claimant has the zip. Returns the seconds it took, None if it did not happen."""

        def all_have_it() -> bool:
            return all(download.got >= self.size for download in self.downloads(module).values())

        return self.network.run_until(all_have_it, within=within)

    def _later(self, seconds: float, do: Callable[[], None]) -> None:
        self.network.at(self.network.now + seconds + self.network.rng.uniform(0, self.spread), do)

    def _tell(self, name: str) -> None:
        self.network.touch(name, lambda _, now: self[name].see(self.seen_by(name), now=now))

    def _break_link(self, name: str, gone: str) -> None:
        self.network.touch(name, lambda _, now: self[name].link_broke(gone, now=now))

    def _want(self, name: str, module: str) -> None:
        self.network.touch(name, lambda _, now: self[name].want(module, now=now))

    def _starter(self, one: RoomMember) -> Callable[..., RoomNode]:
        return lambda now, rng: RoomNode(self, one, now, rng)
