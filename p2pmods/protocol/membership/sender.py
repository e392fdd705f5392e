"""Builds and queues pings, acks and gossip messages, each with as much news (membership updates) as fits."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.membership.actions import Address, Datagram
from p2pmods.protocol.membership.messages import MAX_PADDING, NONCE_SIZE, Ack, Gossip, News, Ping
from p2pmods.protocol.membership.shared_state import GossipQueue, MembershipCore, NewsItem, build_news
from p2pmods.protocol.membership.timing import GOSSIP_FANOUT, transmissions
from p2pmods.protocol.wire.codec import encode
from p2pmods.protocol.wire.datagram_encryption import MAX_PLAIN

if TYPE_CHECKING:
    from collections.abc import Iterable


FIRST_PING_SIZE: Final = 700  # bytes in a first ping, so that the ack can carry a few records
# Bytes reserved for msgpack's headers, which grow for lists of more than 15 items and padding of more than 255 bytes.
_HEADER_RESERVE: Final = 8
_NO_NEWS: Final = News()
_NO_GOSSIP: Final = GossipQueue()


class MessageSender:
    """Builds messages, and appends them to the core's queue of outgoing datagrams."""

    def __init__(self, core: MembershipCore) -> None:
        self._core = core

    def send(self, message: object, to: Address) -> None:
        self._core.datagrams.append(Datagram(self._core.seal(encode(message)), to))

    def ping(self, target: bytes, first: Iterable[NewsItem] = (), *, with_gossip: bool) -> Ping:
        """Return a ping with a new nonce.

        Its news starts with any accusation against `target`, so that the target can refute it. Then come the items in
        `first` and, if `with_gossip` is set, the gossip queue.
        """
        core = self._core
        bare = Ping(core.entropy.randbytes(NONCE_SIZE), core.own.public_key, target, core.table.digest(), _NO_NEWS)
        max_bytes = MAX_PLAIN - len(encode(bare)) - _HEADER_RESERVE
        return bare.with_news(
            self._news(max_bytes, [*self.evidence_against(target), *first], with_gossip=with_gossip)
        )

    def first_ping(self, target: bytes) -> Ping:
        """Return a ping that introduces this node, with its record and with padding to mark it as an introduction.

        Without a `target`, the padding is long enough to allow an ack that carries records.
        """
        own = self._core.table.own
        ping = self.ping(target, [own.raw] if own else [], with_gossip=False)
        missing = 1 if target else FIRST_PING_SIZE - len(encode(ping))
        return ping.with_news(ping.news, bytes(min(max(missing, 1), MAX_PADDING)))

    def ack(self, ping: Ping, first: Iterable[NewsItem], limit: int) -> Ack:
        """Return an ack of at most `limit` bytes, or one without news if even that exceeds the limit."""
        core = self._core
        own, digest = core.own.public_key, core.table.digest()
        max_bytes = min(limit, MAX_PLAIN) - len(encode(Ack(ping.nonce, own, digest, _NO_NEWS))) - _HEADER_RESERVE
        news = self._news(max_bytes, [*first, *self.evidence_against(ping.sender)], with_gossip=True)
        return Ack(ping.nonce, own, digest, news)

    def gossip(self, addresses: Iterable[Address]) -> None:
        """Send any pending news to the first few of `addresses`."""
        max_bytes = MAX_PLAIN - len(encode(Gossip(_NO_NEWS))) - _HEADER_RESERVE
        for address in islice(addresses, GOSSIP_FANOUT):
            news = self._news(max_bytes, (), with_gossip=True)
            if news != _NO_NEWS:
                self.send(Gossip(news), address)

    def evidence_against(self, node: bytes) -> tuple[NewsItem, ...]:
        """Return the news that tells `node` why it is suspected or considered dead. One accusation is enough.

        For a dead node, its last record comes first: a node that has restarted must supersede that record instead.
        """
        member, gone = self._core.table.members.get(node), self._core.table.gone.get(node)
        if member is not None and member.suspicion is not None:
            return tuple(member.suspicion.accusations.values())[:1]
        return (gone.record.raw, *gone.accusations[:1]) if gone is not None else ()

    def _news(self, max_bytes: int, first: Iterable[NewsItem], *, with_gossip: bool) -> News:
        core = self._core
        queue = core.gossip_queue if with_gossip else _NO_GOSSIP
        return build_news(max_bytes, first, queue, transmissions(len(core.table)))
