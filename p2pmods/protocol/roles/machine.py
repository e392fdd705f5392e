"""The state machine that decides whether this node is a director or a leaf.

Not every node can help to run the swarm. A node behind NAT or a firewall accepts no connections, and in a swarm of
thousands, links and gossip between all nodes would not scale. Nodes therefore have one of two roles:

- A *director* is a supernode. It accepts connections, takes part in failure detection, and holds a part of the
  directory.
- A *leaf* is any other node. It keeps links to three directors, chosen by rendezvous hashing of its ID, and polls
  them for the list of all directors. It downloads and uploads like any node, over links that it opens.

Every node starts as a leaf, and becomes one again when its network changes. While one of the limited *seats* is free
(see `membership/director_seats.py`), a leaf is a candidate: it asks a peer to dial it back, and promotes itself if
that succeeds. In a small swarm, every reachable node thus becomes a director. With 80 directors the swarm enters
*crowd mode*, in which leaves also use the directory through their three directors.

There is no election, which works because of these rules:

- All nodes rank directors in the same way, using only their signed records.
- Only a node itself changes its role. A director steps down when it finds that it is outranked.
- A node that reaches the LAN only through *hubs* stays a leaf (see `mesh/membership/isolation.py`).
- In crowd mode, each leaf waits for a delay derived from its key before it takes a free seat, so that they do not all
  take it at once.
"""

from __future__ import annotations

import itertools
import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.protocol.directory.actions import Ask
from p2pmods.protocol.directory.rendezvous import View, homes
from p2pmods.protocol.identity.records import DIRECTOR, LONG_UP, MAX_ENDPOINTS, SEED, SERVES_LEAVES, open_record
from p2pmods.protocol.membership.actions import Outranked
from p2pmods.protocol.membership.director_seats import merit, tie_breaker
from p2pmods.protocol.roles.director_lists import DirectorList, ListReader, top_ranked
from p2pmods.protocol.roles.messages import (
    DialBack,
    DialBackReply,
    Directors,
    LegacyListDirectors,
    ListDirectors,
    ListDirectorsReply,
)
from p2pmods.protocol.wire.entropy import jitter, sample

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.protocol.identity.records import Endpoint, SignedRecord
    from p2pmods.protocol.membership.actions import Event
    from p2pmods.protocol.membership.machine import Membership
    from p2pmods.protocol.wire.entropy import Entropy

ASK_TIMEOUT: Final = 10.0  # seconds to wait for a dial-back or a list of directors
LEAF_LINKS: Final = 3  # directors that a leaf keeps links to
MAX_CONCURRENT_ASKS: Final = 4  # with this many requests in flight, new peers wait their turn
FIRST_POLL_INTERVAL: Final = 1.0  # seconds until a leaf first polls a peer again; doubles with each poll
MAX_POLL_INTERVAL: Final = 20.0  # seconds between polls, at most
CROWD_POLL_INTERVAL: Final = 90.0  # seconds between polls in crowd mode, where they are an idle link's only traffic
# Seconds between a director's polls outside crowd mode. They keep its links to those three peers open.
DIRECTOR_POLL_INTERVAL: Final = 280.0
LIST_TTL: Final = 100.0  # seconds for which a received list is valid
MAX_LISTS: Final = 8  # received lists that are kept
MAX_CONTACTS: Final = 32  # peers that were asked for a list, including those that failed
JOIN_FANOUT: Final = 8  # directors that a new director pings; gossip informs the others
# Seconds during which a new director steps down if a list shows no seat for it. This is short, because anyone can
# fabricate a list.
PROBATION_DURATION: Final = 10.0
LONG_UP_AFTER: Final = 3600.0  # seconds on one network after which a node sets the LONG_UP flag
# Seconds over which leaves in crowd mode spread their attempts to take a free seat, so that most find it taken. A
# swarm that has lost directors stays in crowd mode for the same time.
SEAT_FILL_DURATION: Final = 600.0


@dataclass(slots=True)
class _Contact:
    """A peer that is polled for its list. `has_answered` is None until the first exchange has ended."""

    reader: ListReader
    due: float  # when to poll it next
    interval: float = FIRST_POLL_INTERVAL
    has_answered: bool | None = None
    is_asked: bool = False
    listed_at: float = -math.inf  # when it last returned its list


class Roles:
    """This node's role, and its view of the directors.

    `port` is the port on which this node listens, or 0 if it does not. `linked` returns the nodes to which it has a
    link. `on_record` is called with the records that other nodes send.

    Call `network_changed` first. After every call, the driver must send the `asks`, carry out the membership
    machine's actions, and check `view` and `required_links` for changes.
    """

    def __init__(
        self,
        node: str,
        port: int,
        membership: Membership,
        entropy: Entropy,
        linked: Callable[[], frozenset[str]],
        on_record: Callable[[SignedRecord], object],
    ) -> None:
        self.record: SignedRecord
        self.view = View()
        self.directors: dict[str, SignedRecord] = {}  # the records of the directors in `view`
        self.required_links: tuple[str, ...] = ()  # the nodes to which a leaf must keep links
        self._node = node
        self._port = port
        self._membership = membership
        self._seats = membership.seats
        self._entropy = entropy
        self._linked = linked
        self._on_record = on_record
        self._list = DirectorList()  # the list that this node serves
        # Received lists by sender, each with its expiry time.
        self._lists: BoundedDict[str, tuple[float, DirectorList]] = BoundedDict(MAX_LISTS)
        self._eligible: frozenset[str] = frozenset()  # the directors that this node may poll
        self._preferred: tuple[str, ...] = ()  # the eligible directors that it tries, in order
        self._contacts: BoundedDict[str, _Contact] = BoundedDict(MAX_CONTACTS)
        self._dial_back_peers: dict[str, None] = {}  # peers to ask for a dial-back; the first is being asked
        self._is_isolated = False
        self._may_be_reached = True  # no dial-back has failed on this network
        self.is_firewalled = False  # the last peer that tried to dial back could not connect
        self._unasked: BoundedDict[str, None] = BoundedDict(MAX_CONTACTS)  # new peers that have yet to be asked
        self._ask_ids = itertools.count(1)
        self._in_flight: dict[int, tuple[str, _Contact | None]] = {}  # by ask ID; None marks a dial-back
        self._asks: list[Ask] = []
        self._timer = self._long_up_at = self._seat_free_since = math.inf
        self._crowded_until = self._promoted_at = -math.inf
        self._was_full = False  # there were enough directors for crowd mode at the last update

    @property
    def is_director(self) -> bool:
        return self.record.record.is_director

    def live_directors(self) -> frozenset[str]:
        """Return the other directors that are known to be alive.

        A leaf relies on the directors that it polls, so it ignores the list of one to which it has lost its link.
        """
        if self.is_director:
            return self.view.directors - {self._node}
        polled = self._linked().intersection(self.required_links, self._lists)
        listed = (signed for node in polled for signed in self._lists[node][1].records.values())
        return self.view.directors.intersection(signed.record.node_id for signed in listed)

    def network_changed(self, endpoints: tuple[Endpoint, ...], flags: int, *, now: float) -> None:
        """Start over with these addresses. The node is a leaf until a peer has dialed it back at one of them."""
        for table in (self._lists, self._contacts, self._dial_back_peers, self._unasked, self._in_flight):
            table.clear()
        self._long_up_at, self._seat_free_since, self._crowded_until = now + LONG_UP_AFTER, math.inf, -math.inf
        self._was_full, self._may_be_reached, self.is_firewalled = False, bool(self._port), False
        self.record = self._membership.set_own_record(endpoints, flags | SERVES_LEAVES, now=now)
        self._update_view(now)

    def set_endpoints(self, endpoints: tuple[Endpoint, ...], *, now: float) -> None:
        """Publish other addresses on the same network. A director keeps the one at which it was dialed back."""
        own = self.record.record
        reached = own.endpoints[:1] if self.is_director else ()
        endpoints = tuple(dict.fromkeys([*reached, *endpoints]))[:MAX_ENDPOINTS]
        self.record = self._membership.set_own_record(endpoints, own.flags, now=now)
        self._update_view(now)

    def set_flags(self, flags: int, *, among: int, now: float) -> None:
        """Set the record's `flags` and clear the other bits of `among`. None of them may affect the node's role."""
        old = self.record.record.flags
        if (new := old & ~among | flags) != old:
            self._publish(new, now)
            self._update_view(now)

    def set_hubs(self, hubs: tuple[str, ...], *, now: float) -> None:
        """Be a leaf for as long as this node reaches the others only through these directors."""
        self._is_isolated = bool(hubs)
        if self._is_isolated and self.is_director:
            for hub in hubs:  # The next poll replaces the list.
                self._lists[hub] = now + LIST_TTL, self._list
            self._step_down(now)
            self._update_view(now)

    def on_connected(self, node: str, *, now: float, always_ask: bool = False) -> None:
        """Handle a link to a new peer, which may know other directors.

        A node that is established in crowd mode meets too many peers to ask them all for their lists. Set
        `always_ask` if it dialed the peer for that purpose.
        """
        is_established = self.view.is_crowded and (self.is_director or self.view.via_directors)
        if always_ask or not is_established:
            self._unasked[node] = None
            self._ask_new_peers(now)

    def lost(self, node: str, *, now: float) -> None:
        """Handle a link to `node` that has closed, or on which a request got no response."""
        contact = self._contacts.get(node)
        if node in self.required_links and contact is not None and not contact.is_asked:
            self._failed(contact, now)
            self._poll_candidates(now)

    def refresh(self, *, now: float) -> None:
        """Poll the directors early, because a leaf in crowd mode needs an up-to-date list to compute homes."""
        for contact in filter(None, map(self._contacts.get, self.view.via_directors or ())):
            contact.due = min(contact.due, contact.listed_at + FIRST_POLL_INTERVAL)
        self._poll_candidates(now)

    def apply_events(self, events: Iterable[Event], *, now: float) -> None:
        """Apply events from the membership machine."""
        if not self.is_director:
            return
        if Outranked(self._node) in events:
            self._lists[self._node] = now + LIST_TTL, self._list
            self._step_down(now)
        self._update_view(now)

    def answer(
        self, peer: str, request: ListDirectors | LegacyListDirectors, *, now: float
    ) -> ListDirectorsReply | Directors:
        """Return the response to a request for the list. Raises MalformedData if it contains an invalid record."""
        if request.record is not None and (record := open_record(request.record)).record.node_id == peer:
            self._on_record(record)
            if record.record.is_director and peer not in self.directors and not self.view.is_crowded:
                self._apply_list(peer, DirectorList([record]), now)
        return self._list.respond(request)

    def asks(self) -> list[Ask]:
        """Remove and return the queued requests, in order."""
        out, self._asks = self._asks, []
        return out

    def answered(self, ask_id: int, response: object, *, now: float) -> None:
        """Process the response to a request. `answer` is None if the request failed."""
        node, contact = self._in_flight.pop(ask_id, ("", None))
        if contact is None:
            if node:
                self._dial_back_finished(node, response, now)
                self._poll_candidates(now)
            return
        contact.is_asked = False
        if not isinstance(response, ListDirectorsReply | Directors):
            self._failed(contact, now)
        elif contact.reader.receive(response, self._list.records):
            self._list_received(node, contact, now)
        else:
            self._ask(node, contact)
        self._poll_candidates(now)
        self._ask_new_peers(now)

    def not_understood(self, ask_id: int, *, now: float) -> None:
        """Handle a request that the peer does not support, by falling back to LegacyListDirectors if possible."""
        node, contact = self._in_flight.get(ask_id, ("", None))
        if contact is None or contact.reader.is_legacy:
            self.answered(ask_id, None, now=now)
        else:
            del self._in_flight[ask_id]
            contact.is_asked, contact.reader = False, ListReader(is_legacy=True)
            self._ask(node, contact)

    def next_timer(self) -> float:
        """Return the time at which to call `handle_timer`."""
        crowd_ends = self._crowded_until if self.view.is_crowded else math.inf
        return min(self._timer, self._long_up_at, crowd_ends, *(until for until, _ in self._lists.values()))

    def handle_timer(self, *, now: float) -> None:
        """Expire old lists, set LONG_UP or leave crowd mode if it is time, and poll the peers that are due."""
        is_stale = self.view.is_crowded and now >= self._crowded_until
        if now >= self._long_up_at:
            self._long_up_at, is_stale = math.inf, True
            self._publish(self.record.record.flags | LONG_UP, now)
        for node in [node for node, (until, _) in self._lists.items() if until <= now]:
            del self._lists[node]
            is_stale = True
        if is_stale:
            self._update_view(now)
        else:
            self._poll_candidates(now)

    # Tracking the directors.

    def _apply_list(self, node: str, listed: DirectorList, now: float) -> None:
        """Apply a list of directors that `node` sent."""
        is_same = node in self._lists and self._lists[node][1] is listed
        is_new_director = self.is_director and now < self._promoted_at + PROBATION_DURATION
        if is_new_director and not self.view.is_crowded and not self._has_seat(listed.records.values()):
            # This node took its seat when it knew only a few new directors. Staying would displace another.
            self._step_down(now)
        if not self.is_director:
            self._lists[node] = now + LIST_TTL, listed
        if is_same:
            return
        new = [signed for tag, signed in listed.records.items() if tag not in self._list.records]
        for signed in new:
            self._on_record(signed)
        if self.is_director:
            if listed.has(node):
                self._membership.on_connected(node, now=now)
            self._join([signed for signed in new if signed.record.node_id not in self.directors], now)
        else:
            self._update_view(now)

    def _update_view(self, now: float) -> None:
        """Recompute the set of directors, the list that this node serves, and `view`."""
        if self.is_director:
            self.directors = self._membership.members()
            self._list = DirectorList(self.directors.values(), self._node)
        else:
            lists = {node: listed.records.values() for node, (_, listed) in self._lists.items()}
            self.directors = {signed.record.node_id: signed for records in lists.values() for signed in records}
            self.directors.pop(self._node, None)
            self.directors = {signed.record.node_id: signed for signed in top_ranked(self.directors.values())}
            # Never serve a list that came from another leaf: two leaves would keep a dead director alive for each
            # other.
            first_hand = [node for node, (_, listed) in self._lists.items() if listed.has(node)]
            self._list = self._lists[first_hand[-1]][1] if first_hand else DirectorList()
            # The list predates this node's stepping down. If it still named this node, leaves would stay with it.
            if self._list.has(self._node):
                self._list = DirectorList(o for o in self._list.records.values() if o.record.node_id != self._node)
        directors = frozenset(self.directors)
        legacy = frozenset(node for node, signed in self.directors.items() if not signed.record.flags & SERVES_LEAVES)
        if len(directors) - len(legacy) >= self._seats.crowd_threshold or self._was_full:
            self._crowded_until = now + SEAT_FILL_DURATION
        self._was_full = len(directors) - len(legacy) >= self._seats.crowd_threshold
        is_crowded = now < self._crowded_until
        eligible = directors - {self._node}
        if is_crowded:
            eligible = frozenset() if self.is_director else eligible - legacy
        if eligible != self._eligible:
            self._eligible, self._preferred = eligible, homes(self._node.encode(), eligible, MAX_CONTACTS // 2)
        self.view = View(directors, legacy, is_crowded, self.view.via_directors)
        self._poll_candidates(now)

    def _join(self, directors: list[SignedRecord], now: float) -> None:
        chosen = sample(self._entropy, directors, JOIN_FANOUT)
        self._membership.join([endpoint for signed in chosen for endpoint in signed.record.endpoints], now=now)

    # Choosing and polling three peers.

    def _poll_candidates(self, now: float) -> None:
        """Choose the first three candidates that answer, and poll those that are due.

        Higher-ranked candidates that have failed are retried too.
        """
        required_links: list[str] = []
        viable, self._timer = 0, math.inf
        for node in () if self.is_director and self.view.is_crowded else self._candidates():
            contact = self._contact(node, now) if viable < LEAF_LINKS else self._contacts.get(node)
            if contact is None:
                continue
            if viable < LEAF_LINKS or contact.has_answered:
                if contact.due <= now:
                    self._ask(node, contact)
                if not contact.is_asked:
                    self._timer = min(self._timer, contact.due)
            viable += contact.has_answered is not False
            if contact.has_answered:
                required_links.append(node)
                if len(required_links) == LEAF_LINKS:
                    break
        self.required_links = () if self.is_director else tuple(required_links)
        via_directors = None
        if self.view.is_crowded and not self.is_director:
            via_directors = tuple([node for node in required_links if node in self._eligible])
        if via_directors != self.view.via_directors:
            self.view = View(self.view.directors, self.view.legacy_directors, self.view.is_crowded, via_directors)

    def _candidates(self) -> Iterable[str]:
        """Yield the peers to poll, in order of preference.

        A node that is or will soon be a director prefers existing links, since nobody needs to find it through its
        three best directors.
        """
        linked = self._linked()
        prefers_linked = self.is_director or (self._may_be_reached and not self.view.is_crowded)
        yield from sorted(self._preferred, key=lambda node: node not in linked) if prefers_linked else self._preferred
        yield from sorted(linked.difference(self._preferred))[: MAX_CONTACTS // 2]

    def _ask_new_peers(self, now: float) -> None:
        """Ask new peers for their lists, a few at a time.

        When many nodes arrive together, most are already known directors by their turn, and are skipped.
        """
        while self._unasked and len(self._in_flight) < MAX_CONCURRENT_ASKS:
            node, _ = self._unasked.popitem()
            if not (self.is_director and node in self.directors) and node not in self.required_links:
                self._ask(node, self._contact(node, now))

    def _contact(self, node: str, now: float) -> _Contact:
        contact = self._contacts.get(node) or _Contact(ListReader(is_legacy=node in self.view.legacy_directors), now)
        self._contacts[node] = contact
        return contact

    def _ask(self, node: str, contact: _Contact) -> None:
        if not contact.is_asked:
            contact.is_asked = True
            self._send(node, contact, contact.reader.next_request(self.record.raw))

    def _send(self, node: str, contact: _Contact | None, message: object) -> None:
        ask = Ask(next(self._ask_ids), node, message, ASK_TIMEOUT)
        self._in_flight[ask.ask_id] = node, contact
        self._asks.append(ask)

    def _list_received(self, node: str, contact: _Contact, now: float) -> None:
        is_new, contact.has_answered, contact.due = not contact.has_answered, True, math.inf
        contact.listed_at = now
        self._apply_list(node, contact.reader.list, now)
        if self.is_director:
            contact.due = now + DIRECTOR_POLL_INTERVAL
        elif self.view.is_crowded and not contact.reader.list.has(node):
            self._failed(contact, now)  # it is not a director
        elif self.view.is_crowded:  # a random first interval staggers the polls of the three
            contact.due = now + CROWD_POLL_INTERVAL * (max(self._entropy.random(), 0.1) if is_new else 1)
        else:
            contact.interval = FIRST_POLL_INTERVAL if is_new else contact.interval
            self._back_off(contact, MAX_POLL_INTERVAL, now)
        if len(self.view.via_directors or ()) == LEAF_LINKS and len(self._lists) > LEAF_LINKS:
            for other in self._lists.keys() - set(self.required_links):
                del self._lists[other]
            self._update_view(now)
        if self._is_candidate(now) and node not in self._dial_back_peers and len(self._dial_back_peers) < LEAF_LINKS:
            self._dial_back_peers[node] = None
            if len(self._dial_back_peers) == 1:
                self._send(node, None, DialBack(self._port))

    def _failed(self, contact: _Contact, now: float) -> None:
        contact.has_answered, contact.reader = False, ListReader(is_legacy=contact.reader.is_legacy)
        self._back_off(contact, CROWD_POLL_INTERVAL if self.view.is_crowded else MAX_POLL_INTERVAL, now)

    def _back_off(self, contact: _Contact, max_interval: float, now: float) -> None:
        contact.due, contact.interval = (
            now + jitter(self._entropy, contact.interval),
            min(2 * contact.interval, max_interval),
        )

    # Becoming a director.

    def _has_seat(self, directors: Iterable[SignedRecord]) -> bool:
        """Return whether fewer than the target number of `directors` have at least this node's merit."""
        own = self.record.record
        own_merit, others = (
            merit(own.flags),
            (signed.record for signed in directors if signed.record.public_key != own.public_key),
        )
        return sum(merit(other.flags) >= own_merit for other in others) < self._seats.target

    def _is_candidate(self, now: float) -> bool:
        """Return whether this leaf should try to become a director now."""
        if self.is_director or self._is_isolated or not self._port:
            return False
        if not self._has_seat(self.directors.values()):
            self._seat_free_since = math.inf
            return False
        if self.record.record.flags & SEED or not self.view.is_crowded:
            return True
        self._seat_free_since = min(self._seat_free_since, now)
        return (
            now
            >= self._seat_free_since
            + SEAT_FILL_DURATION * int.from_bytes(tie_breaker(self.record.record)[:4]) / 2**32
        )

    def _dial_back_finished(self, node: str, response: object, now: float) -> None:
        del self._dial_back_peers[node]
        endpoint = response.endpoint if isinstance(response, DialBackReply) else None
        if isinstance(response, DialBackReply):
            self.is_firewalled = endpoint is None
        if not self._is_candidate(now):
            self._dial_back_peers.clear()
        elif endpoint is not None and endpoint.port == self._port:
            self._dial_back_peers.clear()
            self._promote(endpoint, now)
        else:
            self._may_be_reached = False
            if self._dial_back_peers:
                self._send(next(iter(self._dial_back_peers)), None, DialBack(self._port))

    def _promote(self, endpoint: Endpoint, now: float) -> None:
        own = self.record.record
        endpoints = tuple(dict.fromkeys([endpoint, *own.endpoints]))[:MAX_ENDPOINTS]
        self.record = self._membership.set_own_record(endpoints, own.flags | DIRECTOR, now=now)
        for node in sorted(self._linked())[:JOIN_FANOUT]:
            self._membership.on_connected(node, now=now)
        self._membership.add_known_members(self.directors.values(), now=now)
        self._join(list(self.directors.values()), now)
        self._lists.clear()
        self._seat_free_since, self._promoted_at = math.inf, now
        self._update_view(now)

    def _step_down(self, now: float) -> None:
        self._publish(self.record.record.flags & ~DIRECTOR, now)
        self._membership.forget_members()
        for contact in self._contacts.values():
            if contact.due < math.inf:  # otherwise its response is being processed
                contact.due = now

    def _publish(self, flags: int, now: float) -> None:
        self.record = self._membership.set_own_record(self.record.record.endpoints, flags, now=now)
