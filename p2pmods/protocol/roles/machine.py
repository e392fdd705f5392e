"""The state machine that decides whether this node is a director or a leaf.

Not every node can help to run the swarm. A node behind NAT or a firewall accepts no connections, and in a swarm of
thousands, links and gossip between all nodes would not scale. Nodes therefore have one of two roles:

- A *director* is a supernode. It accepts connections, takes part in failure detection, and holds a part of the
  directory.
- A *leaf* is any other node. It keeps links to three directors, chosen by rendezvous hashing of its ID, and polls
  them for the list of all directors. It downloads and uploads like any node, over links that it opens.

Every node starts as a leaf, and becomes one again when its network changes. While one of the limited *seats* is free
(see `membership/seats.py`), a leaf is a candidate: it asks a peer to dial it back, and promotes itself if that
succeeds. In a small swarm, every reachable node thus becomes a director. With 80 directors the swarm enters *crowd
mode*, in which leaves also use the directory through their three directors.

There is no election, which works because of these rules:

- All nodes rank directors in the same way, using only their signed records.
- Only a node itself changes its role. A director steps down when it finds that it is outranked.
- In crowd mode, each leaf waits for a delay derived from its key before it takes a free seat, so that they do not all
  take it at once.
"""

from __future__ import annotations

import itertools
import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.directory.actions import Ask
from p2pmods.protocol.directory.rendezvous import View, homes
from p2pmods.protocol.identity.records import DIRECTOR, LONG_UP, MAX_ENDPOINTS, SEED, SERVES_LEAVES, open_record
from p2pmods.protocol.membership.actions import Outranked
from p2pmods.protocol.membership.seats import lot, merit
from p2pmods.protocol.roles.director_lists import DirectorList, ListReader, best
from p2pmods.protocol.roles.messages import DialBack, DialledBack, Directors, ListDirectors, Listed, WhoDirects
from p2pmods.protocol.wire.entropy import jitter, sample
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.protocol.identity.records import Endpoint, SignedRecord
    from p2pmods.protocol.membership.actions import Event
    from p2pmods.protocol.membership.machine import Membership
    from p2pmods.protocol.wire.entropy import Entropy

ASK_TIME: Final = 10.0  # seconds to wait for a dial-back or a list of directors
LEAF_LINKS: Final = 3  # directors that a leaf keeps links to
ASKING: Final = 4  # with this many requests in flight, new peers wait their turn
FIRST_REFRESH: Final = 1.0  # seconds until a leaf first polls a peer again; doubles with each poll
REFRESH: Final = 20.0  # seconds between polls, at most
CROWD_REFRESH: Final = 90.0  # seconds between polls in crowd mode, where they are an idle link's only traffic
# Seconds between a director's polls outside crowd mode. They keep its links to those three peers open.
DIRECTORS_REFRESH: Final = 280.0
NAMED_FOR: Final = 100.0  # seconds for which a received list is valid
MOST_LISTS: Final = 8  # received lists that are kept
MOST_CONTACTS: Final = 32  # peers that were asked for a list, including those that failed
GREETED: Final = 8  # directors that a new director pings; gossip informs the others
# Seconds during which a new director steps down if a list shows no seat for it. This is short, because anyone can
# fabricate a list.
ON_TRIAL: Final = 10.0
LONG_UP_AFTER: Final = 3600.0  # seconds on one network after which a node sets the LONG_UP flag
# Seconds over which leaves in crowd mode spread their attempts to take a free seat, so that most find it taken. A
# swarm that has lost directors stays in crowd mode for the same time.
FILLING: Final = 600.0


@dataclass(slots=True)
class _Contact:
    """A peer that is polled for its list. `has_answered` is None until the first exchange has ended."""

    reader: ListReader
    due: float  # when to poll it next
    pause: float = FIRST_REFRESH
    has_answered: bool | None = None
    is_asked: bool = False
    listed: float = -math.inf  # when it last returned its list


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
        self.held: tuple[str, ...] = ()  # the nodes to which a leaf must keep links
        self._node = node
        self._port = port
        self._membership = membership
        self._seats = membership.seats
        self._entropy = entropy
        self._linked = linked
        self._on_record = on_record
        self._list = DirectorList()  # the list that this node serves
        # Received lists by sender, each with its expiry time.
        self._lists: BoundedDict[str, tuple[float, DirectorList]] = BoundedDict(MOST_LISTS)
        self._eligible: frozenset[str] = frozenset()  # the directors that this node may poll
        self._likely: tuple[str, ...] = ()  # the eligible directors that it tries, in order
        self._contacts: BoundedDict[str, _Contact] = BoundedDict(MOST_CONTACTS)
        self._witnesses: dict[str, None] = {}  # peers to ask for a dial-back; the first is being asked
        self._may_be_reached = True  # no dial-back has failed on this network
        self._unasked: BoundedDict[str, None] = BoundedDict(MOST_CONTACTS)  # new peers that have yet to be asked
        self._numbers = itertools.count(1)
        self._open: dict[int, tuple[str, _Contact | None]] = {}  # by ask ID; None marks a dial-back
        self._asks: list[Ask] = []
        self._timer = self._long_up_at = self._free_since = math.inf
        self._crowded_until = self._stood_at = -math.inf
        self._was_full = False  # there were enough directors for crowd mode at the last update

    @property
    def is_director(self) -> bool:
        return self.record.record.is_director

    def moved(self, endpoints: tuple[Endpoint, ...], flags: int, *, now: float) -> None:
        """Start over with these addresses. The node is a leaf until a peer has dialed it back at one of them."""
        for table in (self._lists, self._contacts, self._witnesses, self._unasked, self._open):
            table.clear()
        self._long_up_at, self._free_since, self._crowded_until = now + LONG_UP_AFTER, math.inf, -math.inf
        self._was_full, self._may_be_reached = False, bool(self._port)
        self.record = self._membership.set_own_record(endpoints, flags | SERVES_LEAVES, now=now)
        self._look(now)

    def met(self, node: str, *, now: float, was_sought: bool = False) -> None:
        """Handle a link to a new peer, which may know other directors.

        A node that is established in crowd mode meets too many peers to ask them all. It asks only if `was_sought`,
        which means that it dialed the peer for that purpose.
        """
        is_established = self.view.is_crowded and (self.is_director or self.view.through)
        if was_sought or not is_established:
            self._unasked[node] = None
            self._ask_new_peers(now)

    def lost(self, node: str, *, now: float) -> None:
        """Handle a link to `node` that has closed, or on which a request got no response."""
        contact = self._contacts.get(node)
        if node in self.held and contact is not None and not contact.is_asked:
            self._failed(contact, now)
            self._hold(now)

    def refresh(self, *, now: float) -> None:
        """Poll the directors early, because a leaf in crowd mode needs the current homes and not a minute-old
        list.
        """
        for contact in filter(None, map(self._contacts.get, self.view.through or ())):
            contact.due = min(contact.due, contact.listed + FIRST_REFRESH)
        self._hold(now)

    def heard(self, events: Iterable[Event], *, now: float) -> None:
        """Apply events from the membership machine."""
        if not self.is_director:
            return
        if Outranked(self._node) in events:
            self._lists[self._node] = now + NAMED_FOR, self._list
            self._step_down(now)
        self._look(now)

    def answer(self, peer: str, question: ListDirectors | WhoDirects, *, now: float) -> Listed | Directors:
        """Return the response to a request for the list. Raises MalformedData if it contains an invalid record."""
        if question.record is not None and (record := open_record(question.record)).record.node_id == peer:
            self._on_record(record)
            if record.record.is_director and peer not in self.directors and not self.view.is_crowded:
                self._take(peer, DirectorList([record]), now)
        return self._list.answer(question)

    def asks(self) -> list[Ask]:
        """Remove and return the queued requests, in order."""
        out, self._asks = self._asks, []
        return out

    def answered(self, ask: int, answer: object, *, now: float) -> None:
        """Process the response to a request. `answer` is None if the request failed."""
        node, contact = self._open.pop(ask, ("", None))
        if contact is None:
            if node:
                self._dialled_back(node, answer, now)
                self._hold(now)
            return
        contact.is_asked = False
        if not isinstance(answer, Listed | Directors):
            self._failed(contact, now)
        elif contact.reader.take(answer, self._list.records):
            self._listed(node, contact, now)
        else:
            self._ask(node, contact)
        self._hold(now)
        self._ask_new_peers(now)

    def not_understood(self, ask: int, *, now: float) -> None:
        """Handle a request that the peer does not support, by falling back to WhoDirects if possible."""
        node, contact = self._open.get(ask, ("", None))
        if contact is None or contact.reader.is_older:
            self.answered(ask, None, now=now)
        else:
            del self._open[ask]
            contact.is_asked, contact.reader = False, ListReader(is_older=True)
            self._ask(node, contact)

    def next_timer(self) -> float:
        """Return the time at which to call `handle_timer`."""
        crowd_ends = self._crowded_until if self.view.is_crowded else math.inf
        return min(self._timer, self._long_up_at, crowd_ends, *(until for until, _ in self._lists.values()))

    def handle_timer(self, *, now: float) -> None:
        is_stale = self.view.is_crowded and now >= self._crowded_until
        if now >= self._long_up_at:
            self._long_up_at, is_stale = math.inf, True
            self._publish(self.record.record.flags | LONG_UP, now)
        for node in [node for node, (until, _) in self._lists.items() if until <= now]:
            del self._lists[node]
            is_stale = True
        if is_stale:
            self._look(now)
        else:
            self._hold(now)

    # Tracking the directors.

    def _take(self, node: str, listed: DirectorList, now: float) -> None:
        """Apply a list of directors that `node` sent."""
        is_same = node in self._lists and self._lists[node][1] is listed
        is_new_director = self.is_director and now < self._stood_at + ON_TRIAL
        if is_new_director and not self.view.is_crowded and not self._has_seat(listed.records.values()):
            # It took its seat when it knew only newcomers. Staying would displace another director.
            self._step_down(now)
        if not self.is_director:
            self._lists[node] = now + NAMED_FOR, listed
        if is_same:
            return
        new = [signed for tag, signed in listed.records.items() if tag not in self._list.records]
        for signed in new:
            self._on_record(signed)
        if self.is_director:
            if listed.has(node):
                self._membership.met(node, now=now)
            self._greet([signed for signed in new if signed.record.node_id not in self.directors], now)
        else:
            self._look(now)

    def _look(self, now: float) -> None:
        """Recompute the set of directors, the list that this node serves, and `view`."""
        if self.is_director:
            self.directors = self._membership.members()
            self._list = DirectorList(self.directors.values(), self._node)
        else:
            lists = {node: listed.records.values() for node, (_, listed) in self._lists.items()}
            self.directors = {signed.record.node_id: signed for records in lists.values() for signed in records}
            self.directors.pop(self._node, None)
            self.directors = {signed.record.node_id: signed for signed in best(self.directors.values())}
            # Never serve a list that came from another leaf: two leaves would keep a dead director alive for each
            # other.
            first_hand = [node for node, (_, listed) in self._lists.items() if listed.has(node)]
            self._list = self._lists[first_hand[-1]][1] if first_hand else DirectorList()
            # The list predates this node's stepping down. Serving it would make its leaves stay with it.
            if self._list.has(self._node):
                self._list = DirectorList(o for o in self._list.records.values() if o.record.node_id != self._node)
        directors = frozenset(self.directors)
        legacy = frozenset(node for node, signed in self.directors.items() if not signed.record.flags & SERVES_LEAVES)
        if len(directors) - len(legacy) >= self._seats.crowd or self._was_full:
            self._crowded_until = now + FILLING
        self._was_full = len(directors) - len(legacy) >= self._seats.crowd
        is_crowded = now < self._crowded_until
        eligible = directors - {self._node}
        if is_crowded:
            eligible = frozenset() if self.is_director else eligible - legacy
        if eligible != self._eligible:
            self._eligible, self._likely = eligible, homes(self._node.encode(), eligible, MOST_CONTACTS // 2)
        self.view = View(directors, legacy, is_crowded, self.view.through)
        self._hold(now)

    def _greet(self, directors: list[SignedRecord], now: float) -> None:
        chosen = sample(self._entropy, directors, GREETED)
        self._membership.join([endpoint for signed in chosen for endpoint in signed.record.endpoints], now=now)

    # Choosing and polling three peers.

    def _hold(self, now: float) -> None:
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
        self.held = () if self.is_director else tuple(required_links)
        via_directors = None
        if self.view.is_crowded and not self.is_director:
            via_directors = tuple([node for node in required_links if node in self._eligible])
        if via_directors != self.view.through:
            self.view = View(self.view.directors, self.view.older, self.view.is_crowded, via_directors)

    def _candidates(self) -> Iterable[str]:
        """Yield the peers to poll, in order of preference.

        A node that is or will soon be a director prefers existing links, since nobody needs to find it through its
        three best directors.
        """
        linked = self._linked()
        prefers_linked = self.is_director or (self._may_be_reached and not self.view.is_crowded)
        yield from sorted(self._likely, key=lambda node: node not in linked) if prefers_linked else self._likely
        yield from sorted(linked.difference(self._likely))[: MOST_CONTACTS // 2]

    def _ask_new_peers(self, now: float) -> None:
        """Ask new peers for their lists, a few at a time.

        When many nodes arrive together, most are already known directors by their turn, and are skipped.
        """
        while self._unasked and len(self._open) < ASKING:
            node, _ = self._unasked.popitem()
            if not (self.is_director and node in self.directors) and node not in self.held:
                self._ask(node, self._contact(node, now))

    def _contact(self, node: str, now: float) -> _Contact:
        contact = self._contacts.get(node) or _Contact(ListReader(is_older=node in self.view.older), now)
        self._contacts[node] = contact
        return contact

    def _ask(self, node: str, contact: _Contact) -> None:
        if not contact.is_asked:
            contact.is_asked = True
            self._send(node, contact, contact.reader.question(self.record.raw))

    def _send(self, node: str, contact: _Contact | None, message: object) -> None:
        ask = Ask(next(self._numbers), node, message, ASK_TIME)
        self._open[ask.ask] = node, contact
        self._asks.append(ask)

    def _listed(self, node: str, contact: _Contact, now: float) -> None:
        is_new, contact.has_answered, contact.due = not contact.has_answered, True, math.inf
        contact.listed = now
        self._take(node, contact.reader.list, now)
        if self.is_director:
            contact.due = now + DIRECTORS_REFRESH
        elif self.view.is_crowded and not contact.reader.list.has(node):
            self._failed(contact, now)  # it is not a director
        elif self.view.is_crowded:  # a random first interval staggers the polls of the three
            contact.due = now + CROWD_REFRESH * (max(self._entropy.random(), 0.1) if is_new else 1)
        else:
            contact.pause = FIRST_REFRESH if is_new else contact.pause
            self._put_off(contact, REFRESH, now)
        if len(self.view.through or ()) == LEAF_LINKS and len(self._lists) > LEAF_LINKS:
            for other in self._lists.keys() - set(self.held):
                del self._lists[other]
            self._look(now)
        if self._stands(now) and node not in self._witnesses and len(self._witnesses) < LEAF_LINKS:
            self._witnesses[node] = None
            if len(self._witnesses) == 1:
                self._send(node, None, DialBack(self._port))

    def _failed(self, contact: _Contact, now: float) -> None:
        contact.has_answered, contact.reader = False, ListReader(is_older=contact.reader.is_older)
        self._put_off(contact, CROWD_REFRESH if self.view.is_crowded else REFRESH, now)

    def _put_off(self, contact: _Contact, most: float, now: float) -> None:
        contact.due, contact.pause = now + jitter(self._entropy, contact.pause), min(2 * contact.pause, most)

    # Becoming a director.

    def _has_seat(self, directors: Iterable[SignedRecord]) -> bool:
        own = self.record.record
        own_merit, others = (
            merit(own.flags),
            (signed.record for signed in directors if signed.record.public_key != own.public_key),
        )
        return sum(merit(other.flags) >= own_merit for other in others) < self._seats.enough

    def _stands(self, now: float) -> bool:
        """Return whether this leaf should try to become a director now."""
        if self.is_director or not self._port:
            return False
        if not self._has_seat(self.directors.values()):
            self._free_since = math.inf
            return False
        if self.record.record.flags & SEED or not self.view.is_crowded:
            return True
        self._free_since = min(self._free_since, now)
        return now >= self._free_since + FILLING * int.from_bytes(lot(self.record.record)[:4]) / 2**32

    def _dialled_back(self, node: str, answer: object, now: float) -> None:
        del self._witnesses[node]
        endpoint = answer.endpoint if isinstance(answer, DialledBack) else None
        if not self._stands(now):
            self._witnesses.clear()
        elif endpoint is not None and endpoint.port == self._port:
            self._witnesses.clear()
            self._promote(endpoint, now)
        else:
            self._may_be_reached = False
            if self._witnesses:
                self._send(next(iter(self._witnesses)), None, DialBack(self._port))

    def _promote(self, endpoint: Endpoint, now: float) -> None:
        own = self.record.record
        endpoints = tuple(dict.fromkeys([endpoint, *own.endpoints]))[:MAX_ENDPOINTS]
        self.record = self._membership.set_own_record(endpoints, own.flags | DIRECTOR, now=now)
        for node in sorted(self._linked())[:GREETED]:
            self._membership.met(node, now=now)
        self._membership.begin_with(self.directors.values(), now=now)
        self._greet(list(self.directors.values()), now)
        self._lists.clear()
        self._free_since, self._stood_at = math.inf, now
        self._look(now)

    def _step_down(self, now: float) -> None:
        self._publish(self.record.record.flags & ~DIRECTOR, now)
        self._membership.forget_members()
        for contact in self._contacts.values():
            if contact.due < math.inf:  # otherwise its response is being processed
                contact.due = now

    def _publish(self, flags: int, now: float) -> None:
        self.record = self._membership.set_own_record(self.record.record.endpoints, flags, now=now)
