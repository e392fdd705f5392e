"""Pings outside the probe cycle: to new addresses, dead members, and addresses that need checking.

Dead members are pinged because they may have been unreachable only from this node.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.protocol.identity.key import id_from_public_key
from p2pmods.protocol.membership import timing
from p2pmods.protocol.membership.actions import Address, DialEndpoint, ProbeByLink
from p2pmods.protocol.membership.shared_state import MembershipCore, Timer
from p2pmods.protocol.membership.table import Member
from p2pmods.protocol.wire.entropy import jitter, sample

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.protocol.identity.records import Endpoint, SignedRecord
    from p2pmods.protocol.membership.messages import Ack, Ping
    from p2pmods.protocol.membership.sender import MessageSender


MAX_CONTACTS: Final = 32  # addresses that are being contacted at once
_MAX_TRIES: Final = 5
_TRIES_BEFORE_LINK: Final = 2  # unanswered pings after which a link is tried as well
_RETRY_INTERVAL: Final = 1.0  # seconds
_REJOIN_FANOUT: Final = 5  # members that are pinged after waking from sleep


@dataclass(slots=True)
class _Contact:
    """An address that has not answered yet."""

    endpoint: Endpoint
    tries: int = 0


class Contacts:
    """Pings nodes that may not know this one, and remembers the nonces of recent pings to match their acks."""

    def __init__(self, core: MembershipCore, message_sender: MessageSender) -> None:
        self._core = core
        self._message_sender = message_sender
        self._contacts: dict[Address, _Contact] = {}
        self._pending: BoundedDict[bytes, Address] = BoundedDict(2 * MAX_CONTACTS)  # by nonce
        self._next_revived: bytes | None = None

    def join(self, endpoints: Iterable[Endpoint], now: float) -> None:
        """Ping each address until it answers, up to five times. At most 32 addresses are tried at once."""
        own = self._core.table.own
        for endpoint in endpoints:
            address = (endpoint.host, endpoint.port)
            if own is not None and endpoint in own.record.endpoints:
                continue
            if len(self._contacts) < MAX_CONTACTS and address not in self._contacts:
                contact = self._contacts[address] = _Contact(endpoint)
                self._try(contact)
        if self._contacts:
            self._core.timers.set_no_later(Timer.JOIN, now + jitter(self._core.entropy, _RETRY_INTERVAL))

    def retry(self, now: float) -> None:
        """Ping the addresses that have not answered yet."""
        for address, contact in list(self._contacts.items()):
            if contact.tries >= _MAX_TRIES:
                del self._contacts[address]
                continue
            # If any node has answered, datagrams do get through and a link would not help.
            if contact.tries == _TRIES_BEFORE_LINK and not self._core.datagrams_work:
                self._core.actions.append(DialEndpoint(contact.endpoint))
            self._try(contact)
        if self._contacts:
            self._core.timers.set(Timer.JOIN, now + jitter(self._core.entropy, _RETRY_INTERVAL))

    def introduce(self, node: bytes) -> None:
        """Introduce this node over a new link to `node`, and find out which members it knows."""
        self._core.actions.append(ProbeByLink(id_from_public_key(node), self._message_sender.first_ping(node)))

    def ping_dead_member(self, now: float) -> None:
        """Ping one dead member. The ping includes the accusation against it, so that a single ack can refute it."""
        core = self._core
        interval = timing.REVIVE_INTERVAL if core.table.members else timing.ALONE_REVIVE_INTERVAL
        core.timers.set(Timer.REVIVE, now + jitter(core.entropy, interval))
        preferred, self._next_revived = self._next_revived, None
        dead = [node for node, gone in core.table.gone.items() if gone.is_dead]
        chosen = [preferred] if preferred in dead else sample(core.entropy, dead, 1)
        for node in chosen:
            self._ping_all_endpoints(node, Member(core.table.gone[node].record))

    def schedule_ping(self, node: bytes, now: float) -> None:
        """Schedule a ping to a node that is considered dead but has just sent a message."""
        if self._next_revived is None:
            self._next_revived = node
            self._core.timers.set_no_later(Timer.REVIVE, now + timing.PROBE_INTERVAL)

    def rejoin(self) -> None:
        """Ping a few members at their last known addresses, after waking from sleep."""
        members = self._core.table.members
        for node in sample(self._core.entropy, list(members), _REJOIN_FANOUT):
            self._ping_all_endpoints(node, members[node])

    def on_ack(self, ack: Ack, sender: Address) -> bool:
        """Process an ack, and return whether it answers one of these pings."""
        address = self._pending.pop(ack.nonce, None)
        if address is None:
            return False
        self._contacts.pop(address, None)
        self._contacts.pop(sender, None)
        return True

    def clear(self) -> None:
        self._contacts.clear()
        self._pending.clear()

    def _try(self, contact: _Contact) -> None:
        contact.tries += 1
        self._send(self._message_sender.first_ping(b""), (contact.endpoint.host, contact.endpoint.port))

    def _ping_all_endpoints(self, node: bytes, member: Member) -> None:
        for endpoint in member.record.record.endpoints:
            self._send(self._message_sender.first_ping(node), (endpoint.host, endpoint.port))

    def _send(self, ping: Ping, to: Address) -> None:
        self._pending[ping.nonce] = to
        self._message_sender.send(ping, to)


# Unanswered checks; when a whole office starts up, all addresses are checked at once.
MAX_PENDING_CHECKS: Final = 1024


def is_address_check(ping: Ping) -> bool:
    """Return whether `ping` is only an address check, which has no target and no news."""
    return not (ping.target or ping.padding or ping.news.records or ping.news.accusations)


class AddressChecks:
    """Checks whether a node is at an address, with a short ping that both directors and leaves answer.

    This is necessary because anyone can generate a key and sign a record that contains someone else's address.
    """

    def __init__(self, core: MembershipCore, message_sender: MessageSender) -> None:
        self._core = core
        self._message_sender = message_sender
        # For each nonce, the address being checked and the record being vetted, if any.
        self._pending: BoundedDict[bytes, tuple[Address, SignedRecord | None]] = BoundedDict(MAX_PENDING_CHECKS)

    def ask(self, address: Address, record: SignedRecord | None = None) -> None:
        """Send a check to `address`. If `record` is given, only the director that it describes will answer."""
        ping = self._message_sender.ping(record.record.public_key if record else b"", with_gossip=False)
        self._pending[ping.nonce] = address, record
        self._message_sender.send(ping, address)

    def vet(self, record: SignedRecord) -> None:
        """Check that the director in `record` is at its first address."""
        self.ask(Member(record).address(), record)

    def answer(self, ping: Ping, sender: Address, size: int) -> None:
        """Answer a check. The ack is no larger than the ping, which had `size` bytes."""
        self._message_sender.send(self._message_sender.ack(ping, (), size), sender)

    def on_ack(self, ack: Ack, admit: Callable[[SignedRecord, float], None], now: float) -> bool:
        """Process an ack, and return whether it answers a check.

        If it does, the address counts as validated, and a record that was being vetted is passed to `admit`.
        """
        address, record = self._pending.pop(ack.nonce, (None, None))
        if address is None:
            return False
        self._core.sources.mark_validated(address, now)
        if record is not None and self._core.is_director:
            admit(record, now)
        return True
