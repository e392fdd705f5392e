"""Anti-entropy: repairs differences between two member tables that gossip has missed.

The table is divided into buckets, each with a digest. The two nodes compare digests over a link, and exchange only
the buckets that differ, in messages of bounded size.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.base.util.token_bucket import TokenBucket
from p2pmods.protocol.identity.key import id_from_public_key
from p2pmods.protocol.membership.actions import AskByLink, TellByLink
from p2pmods.protocol.membership.messages import (
    BUCKETS,
    DIGEST_SIZE,
    MAX_BUCKET_ITEMS,
    Accusation,
    BucketContents,
    Missing,
    TableDigests,
)
from p2pmods.protocol.membership.shared_state import MembershipCore, encoded_size
from p2pmods.protocol.wire.entropy import sample

if TYPE_CHECKING:
    from p2pmods.protocol.membership.updates import Updates

MAX_CONTENTS: Final = 32 << 10  # bytes of records and accusations in one message
# Seconds that the table must be unchanged before an exchange, since gossip may still resolve recent changes.
_QUIET_PERIOD: Final = 3.0
_MAX_START_DELAY: Final = 10.0  # seconds after which tables that still differ are exchanged despite recent changes
_MIN_INTERVAL: Final = 5.0  # seconds between exchanges; doubles after each one that changed nothing
_MAX_INTERVAL: Final = 300.0
_MAX_ROUNDS: Final = BUCKETS + 1
_MAX_ANSWERED: Final = 64  # nodes that are remembered as allowed to send a Missing
_EXCHANGE_TIMEOUT: Final = 30.0  # seconds without a response or a failure after which a new exchange may start
_RESPONSE_RATE: Final = 2.0  # requests answered per second, for all peers together
_RESPONSE_BURST: Final = 40.0


class AntiEntropy:
    """Runs at most one exchange of its own at a time, and responds to those of other nodes."""

    def __init__(self, core: MembershipCore, updates: Updates, now: float) -> None:
        self._core = core
        self._updates = updates
        self._peer: str | None = None
        self._asked_at = now
        self._rounds = 0
        self._compared = 0
        self._digest_before = b""
        self._differ_since = math.inf
        self._interval = _MIN_INTERVAL
        self._not_before = -math.inf
        self._answered: BoundedDict[str, None] = BoundedDict(_MAX_ANSWERED)  # nodes that may each send one Missing
        self._response_limit = TokenBucket(_RESPONSE_RATE, _RESPONSE_BURST)
        self._changed_at = now
        self._last_digest = b""

    def compare(self, node: bytes, digest: bytes, now: float, *, immediately: bool) -> None:
        """Compare the table digest from an Ack of `node` with this node's, and start an exchange if one is due.

        `immediately` skips the usual delays.
        """
        own_digest = self._core.table.digest()
        if own_digest != self._last_digest:
            self._last_digest, self._changed_at = own_digest, now
            self._interval, self._not_before = (
                _MIN_INTERVAL,
                min(self._not_before, now + _MIN_INTERVAL),
            )  # this is a new difference
        if digest == own_digest:
            self._differ_since = math.inf
            return
        self._differ_since = min(self._differ_since, now)
        is_stable = now - self._changed_at >= _QUIET_PERIOD or now - self._differ_since >= _MAX_START_DELAY
        if self._is_free(now) and (immediately or (is_stable and now >= self._not_before)):
            self._core.counters.anti_entropy += 1
            self._peer, self._rounds, self._compared, self._digest_before = id_from_public_key(node), 0, 0, own_digest
            self._ask(now)

    def respond(self, node_id: str, request: TableDigests, now: float) -> BucketContents | None:
        """Return the contents of the buckets whose digests differ from the requester's, or None if rate-limited."""
        if not self._response_limit.take(now=now):
            return None
        self._answered[node_id] = None
        own_digests = self._core.table.bucket_digests()
        differ = [
            i
            for i in range(BUCKETS)
            if not request.skip >> i & 1 and _bucket_digest(own_digests, i) != _bucket_digest(request.digests, i)
        ]
        covered, records, accusations = 0, list[bytes](), list["Accusation"]()
        for i in differ:
            more_records, more_accusations = self._core.table.bucket(i)
            fits = _fits(records + more_records, accusations + more_accusations)
            if not fits and covered:
                break  # left for the next response
            # A bucket overflows only if an attacker generated keys for it. Send a different random part each time.
            records += more_records if fits else sample(self._core.entropy, more_records, MAX_BUCKET_ITEMS)
            records, accusations = _truncate(records, accusations + more_accusations)
            covered |= 1 << i
        return BucketContents(covered, tuple(records), tuple(accusations))

    def answered(self, node_id: str, contents: BucketContents, now: float) -> None:
        """Apply the peer's buckets, send the peer what it lacks, and request the remaining buckets."""
        if node_id != self._peer:
            return
        self._updates.apply(contents.records, contents.accusations, now)
        self._send_missing(node_id, contents)
        self._rounds += 1
        self._compared |= contents.covered
        if contents.covered and self._rounds < _MAX_ROUNDS:
            self._ask(now)
        else:
            self._finish(now)

    def failed(self, node_id: str, now: float) -> None:
        """End the exchange because `node_id` did not respond."""
        if node_id == self._peer:
            self._finish(now)

    def receive_missing(self, node_id: str, missing: Missing, now: float) -> None:
        """Apply the records and accusations that a peer sends after it has requested this node's buckets."""
        if node_id in self._answered:
            del self._answered[node_id]
            self._updates.apply(missing.records, missing.accusations, now)

    def cancel(self) -> None:
        """Abandon the exchange in progress."""
        self._peer = None

    def _is_free(self, now: float) -> bool:
        return self._peer is None or now - self._asked_at > _EXCHANGE_TIMEOUT

    def _ask(self, now: float) -> None:
        assert self._peer is not None
        self._asked_at = now
        request = TableDigests(self._core.table.bucket_digests(), self._compared)
        self._core.actions.append(AskByLink(self._peer, request))

    def _send_missing(self, node_id: str, contents: BucketContents) -> None:
        their_records = set(contents.records)
        their_accusations = set(contents.accusations)
        records, accusations = list[bytes](), list["Accusation"]()
        for i in range(BUCKETS):
            if contents.covered >> i & 1:
                more_records, more_accusations = self._core.table.bucket(i)
                records += [raw for raw in more_records if raw not in their_records]
                accusations += [a for a in more_accusations if a not in their_accusations]
        records, accusations = _truncate(records, accusations)
        self._updates.probe_soon(records)
        if records or accusations:
            self._core.actions.append(TellByLink(node_id, Missing(tuple(records), tuple(accusations))))

    def _finish(self, now: float) -> None:
        self._peer = None
        is_unchanged = self._core.table.digest() == self._digest_before
        self._interval = min(self._interval * 2, _MAX_INTERVAL) if is_unchanged else _MIN_INTERVAL
        self._not_before = now + self._interval
        self._differ_since = math.inf


def _bucket_digest(digests: bytes, bucket: int) -> bytes:
    return digests[bucket * DIGEST_SIZE : (bucket + 1) * DIGEST_SIZE]


def _fits(records: list[bytes], accusations: list[Accusation]) -> bool:
    return (records, accusations) == _truncate(records, accusations)


def _truncate(records: list[bytes], accusations: list[Accusation]) -> tuple[list[bytes], list[Accusation]]:
    """Return as many of the records and accusations as fit in one message."""
    free_bytes = MAX_CONTENTS
    kept_records, kept_accusations = list[bytes](), list["Accusation"]()
    for raw in records[:MAX_BUCKET_ITEMS]:
        free_bytes -= encoded_size(raw)
        if free_bytes >= 0:
            kept_records.append(raw)
    for accusation in accusations[:MAX_BUCKET_ITEMS]:
        free_bytes -= encoded_size(accusation)
        if free_bytes >= 0:
            kept_accusations.append(accusation)
    return kept_records, kept_accusations
