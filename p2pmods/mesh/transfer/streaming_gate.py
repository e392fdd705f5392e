"""Decides whether peers may get bytes of a zip that is not verified yet, or learn anything about them."""

from __future__ import annotations

from typing import TYPE_CHECKING
from weakref import WeakMethod

import trio

from p2pmods.trust.evidence import SumdbProof
from p2pmods.upstream.net.local_network import is_for_this_machine, is_inside_address

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.mesh.discovery.interfaces import Presence
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.trust.files import Statement


def is_outside(server: str, here: Presence) -> bool:
    """Whether the server at this IP address is on the internet, not in one of this machine's networks."""
    return bool(server) and not is_inside_address(server) and not here.is_near(server)


def is_for_all(server: str, here: Presence, policy: SharingPolicy) -> bool:
    """Whether everybody in the swarm could ask the server at this IP address.

    Members of the user's own swarm could ask one inside their network.
    """
    return is_outside(server, here) or (not policy.is_public and not is_for_this_machine(server))


class Gate:
    """Controls access to one zip that is being received. Peers may learn its bytes, size and hashes

    - while they arrive, if the swarm's checksum database states the zip's hash and the bytes' source is public;
    - otherwise once all bytes are here and have that hash;
    - never if a private pattern matches the path, even one that was added meanwhile.

    All code that holds unverified bytes has a gate, and asks it each time before sending something.
    """

    def __init__(self, path: str, policy: SharingPolicy, is_for_all: Callable[[str], bool]) -> None:
        """`is_for_all` says of an IP address whether everybody in the swarm could ask it."""
        self._path = path
        self._policy = policy
        self._is_for_all = is_for_all
        self._stated: str | None = None  # the zip's h1 according to the database
        self._computed: str | None = None  # the h1 of the complete zip
        self._is_public: bool | None = None  # whether all bytes so far are from public sources; None before the first
        self._closed: str | None = None
        self._has_waiter = trio.Event()
        self._changed = trio.lowlevel.ParkingLot()
        self._watchers: list[WeakMethod[Callable[[], None]]] = []

    @classmethod
    def of_verified(cls, path: str, policy: SharingPolicy) -> Gate:
        """The gate of a complete, proven file."""
        gate = cls(path, policy, lambda _server: False)
        gate._stated = gate._computed = "proven"
        return gate

    @property
    def refusal(self) -> str | None:
        """Why the gate is closed for good; None if it is or may become open."""
        if not self._policy.may_ask(self._path):
            return "module is not shared"
        if None not in (self._stated, self._computed) and self._stated != self._computed:
            return "checksum mismatch with the checksum database"
        return self._closed

    @property
    def is_open(self) -> bool:
        """Whether peers may get the bytes that are here."""
        if self._stated is None or self.refusal is not None:
            return False
        return self._computed is not None or self._is_public is True

    @property
    def is_verified(self) -> bool:
        """Whether all bytes are here, and verified."""
        return self._computed is not None

    @property
    def opens_later(self) -> bool:
        """Whether peers will get the zip once it is complete, and nothing before."""
        return self._stated is not None and self.refusal is None and not self.is_open

    def begin(self) -> None:
        """The transfer starts at the first byte, perhaps from another source."""
        self._computed = self._is_public = None
        self._notify()

    def comes_from(self, servers: Sequence[str] | None) -> None:
        """The next bytes come from an upstream, see TransferListener.comes_from."""
        is_public = bool(servers) and all(map(self._is_for_all, servers or ()))
        self._is_public = is_public and self._is_public is not False
        self._notify()

    def comes_from_peer(self) -> None:
        """The next bytes come from a peer, which gives them to everybody in the swarm."""
        self._is_public = True
        self._notify()

    def state(self, statement: Statement | None) -> None:
        """What the database's record states for the zip, None if it has no line for it."""
        proof = None if statement is None else statement.evidence
        if statement is not None and isinstance(proof, SumdbProof) and proof.database == self._policy.database:
            self._stated = statement.h1
            self._notify()
        else:
            self.close("no hash from the checksum database")

    def verified(self, h1: str | None) -> None:
        """The zip is complete and has this hash."""
        self._computed = h1 or ""
        self._notify()

    def close(self, reason: str) -> None:
        """Close it for good."""
        self._closed = self._closed or reason
        self._notify()

    def watch(self, changed: Callable[[], None]) -> None:
        """Call the method `changed` whenever the gate's state may have changed, for as long as its object exists.

        A strong reference would form a cycle, which would keep that object's file open until a garbage collection.
        """
        self._watchers.append(WeakMethod(changed))

    def want(self) -> None:
        """A peer waits for the gate to open."""
        self._has_waiter.set()

    async def wait_wanted(self) -> None:
        """Wait until a peer has waited for the gate."""
        await self._has_waiter.wait()

    async def wait_decided(self) -> bool:
        """Wait until the gate is open (True) or closed for good (False)."""
        await trio.lowlevel.checkpoint()
        while not self.is_open and self.refusal is None:
            await self._changed.park()
        return self.is_open

    def _notify(self) -> None:
        self._changed.unpark_all()
        for watcher in self._watchers:
            if (changed := watcher()) is not None:
                changed()
