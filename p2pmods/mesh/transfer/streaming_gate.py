"""Decides whether peers may read a zip that is not verified yet.

A fetcher streams a zip to peers while it is still downloading it, so that they do not wait for the whole download
first. Peers verify what they receive, so the risk is not corruption but disclosure. An upstream that needs
credentials, or that only this machine can reach, might serve private content under a public module path. Until the
last byte is hashed, the fetcher cannot tell.

A `StreamingGate` therefore controls each zip that is being received. Peers may learn its bytes, size and hashes:

- while it arrives, if the swarm's checksum database has its hash and every byte so far came from a source that the
  whole swarm could use;
- otherwise, once it is complete and matches that hash;
- never, if a private pattern matches its path, even a pattern that was added during the download.

All code that holds unverified bytes has a gate, and checks it before every send.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from weakref import WeakMethod

import trio

from p2pmods.sources.upstream.net.internal_addresses import is_internal_address, is_machine_local_address
from p2pmods.store.trust.evidence import SumdbProof

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from p2pmods.mesh.discovery.interfaces import LocalAddresses
    from p2pmods.mesh.sharing_policy import SharingPolicy
    from p2pmods.store.trust.file_verification import ExpectedHash


def is_internet_address(server: str, local_addresses: LocalAddresses) -> bool:
    """Return whether the IP address `server` is on the internet rather than on one of this machine's networks."""
    return bool(server) and not is_internal_address(server) and not local_addresses.is_on_local_subnet(server)


def is_open_to_swarm(server: str, local_addresses: LocalAddresses, policy: SharingPolicy) -> bool:
    """Return whether every member of the swarm could send requests to the IP address `server`.

    Teammates could also use a server on their internal network.
    """
    return is_internet_address(server, local_addresses) or (
        not policy.is_public and not is_machine_local_address(server)
    )


class StreamingGate:
    """Controls peers' access to one zip that is being received. The module docstring has the rules.

    `is_open_to_swarm` says whether every member of the swarm could send requests to an IP address.
    """

    def __init__(self, path: str, policy: SharingPolicy, is_open_to_swarm: Callable[[str], bool]) -> None:
        self._path = path
        self._policy = policy
        self._is_open_to_swarm = is_open_to_swarm
        self._expected_h1: str | None = None  # the zip's h1 according to the checksum database
        self._computed_h1: str | None = None  # the h1 computed from the complete zip
        # whether all bytes so far came from public sources; None before the first byte
        self._is_public: bool | None = None
        self._close_reason: str | None = None
        self._has_waiter = trio.Event()
        self._changed = trio.lowlevel.ParkingLot()
        self._watchers: list[WeakMethod[Callable[[], None]]] = []

    @classmethod
    def for_verified_file(cls, path: str, policy: SharingPolicy) -> StreamingGate:
        """Return an open gate for a complete, verified file."""
        gate = cls(path, policy, lambda _server: False)
        gate._expected_h1 = gate._computed_h1 = "proven"
        return gate

    @property
    def refusal(self) -> str | None:
        """Why the gate is permanently closed, or None if it is open or may still open."""
        if not self._policy.may_ask(self._path):
            return "module is not shared"
        if None not in (self._expected_h1, self._computed_h1) and self._expected_h1 != self._computed_h1:
            return "checksum mismatch with the checksum database"
        return self._close_reason

    @property
    def is_open(self) -> bool:
        """Whether peers may read the bytes received so far."""
        if self._expected_h1 is None or self.refusal is not None:
            return False
        return self._computed_h1 is not None or self._is_public is True

    @property
    def is_hashed(self) -> bool:
        """Whether the zip is complete and its hash has been computed."""
        return self._computed_h1 is not None

    @property
    def opens_later(self) -> bool:
        """Whether peers may read the zip once it is complete, but not before."""
        return self._expected_h1 is not None and self.refusal is None and not self.is_open

    def begin(self) -> None:
        """Reset the gate for a download that starts at the first byte, possibly from another source."""
        self._computed_h1 = self._is_public = None
        self._notify()

    def comes_from(self, servers: Sequence[str] | None) -> None:
        """Record that the next bytes come from these upstream servers. See `TransferListener`."""
        is_public = bool(servers) and all(map(self._is_open_to_swarm, servers or ()))
        self._is_public = is_public and self._is_public is not False
        self._notify()

    def comes_from_peer(self) -> None:
        """Record that the next bytes come from a peer, which would send them to any member of the swarm."""
        self._is_public = True
        self._notify()

    def set_expected_hash(self, expected: ExpectedHash | None) -> None:
        """Set the hash that the checksum database has for the zip. If it has none, close the gate."""
        proof = None if expected is None else expected.evidence
        if expected is not None and isinstance(proof, SumdbProof) and proof.database == self._policy.database:
            self._expected_h1 = expected.h1
            self._notify()
        else:
            self.close("no hash from the checksum database")

    def set_computed_hash(self, h1: str | None) -> None:
        """Record that the zip is complete and has this hash."""
        self._computed_h1 = h1 or ""
        self._notify()

    def close(self, reason: str) -> None:
        """Close the gate permanently."""
        self._close_reason = self._close_reason or reason
        self._notify()

    def watch(self, changed: Callable[[], None]) -> None:
        """Call the bound method `changed` whenever the gate's state may have changed.

        The reference is weak. A strong one would form a cycle, which would keep the watcher's file open until a
        garbage collection.
        """
        self._watchers.append(WeakMethod(changed))

    def note_waiter(self) -> None:
        """Record that a peer is waiting for the gate to open."""
        self._has_waiter.set()

    def has_waiter(self) -> bool:
        """Return whether a peer has requested the zip."""
        return self._has_waiter.is_set()

    async def wait_for_waiter(self) -> None:
        """Wait until a peer has waited for the gate to open."""
        await self._has_waiter.wait()

    async def wait_decided(self) -> bool:
        """Wait until the gate is open or permanently closed, and return whether it is open."""
        await trio.lowlevel.checkpoint()
        while not self.is_open and self.refusal is None:
            await self._changed.park()
        return self.is_open

    def _notify(self) -> None:
        self._changed.unpark_all()
        for watcher in self._watchers:
            if (changed := watcher()) is not None:
                changed()
