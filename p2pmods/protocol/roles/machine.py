"""Whether this node is a director or a leaf, as a machine without I/O.

A leaf keeps links to three directors, chosen by its id, and learns the others from them. It stands while there is a
seat for it, and is a director once another node has dialled its address back. It steps down when it is outranked.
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

ASK_TIME: Final = 10.0  # seconds for a dial-back or a list of directors
LEAF_LINKS: Final = 3
ASKING: Final = 4  # questions under way, from which on a new peer is asked only later
FIRST_REFRESH: Final = 1.0  # seconds until a leaf asks a node for its list again; doubles up to
REFRESH: Final = 20.0
CROWD_REFRESH: Final = 90.0  # the same in a crowd, where it is all that an idle link carries
DIRECTORS_REFRESH: Final = 280.0  # the same for a director outside of a crowd: its links to those three last
NAMED_FOR: Final = 100.0  # seconds that a list counts for
MOST_LISTS: Final = 8
MOST_CONTACTS: Final = 32  # nodes that were asked for a list, of which most have failed
GREETED: Final = 8  # directors that a new one pings; gossip tells the others
ON_TRIAL: Final = 10.0  # seconds in which a new director believes a list, which anybody can make up, that has no seat
LONG_UP_AFTER: Final = 3600.0  # seconds in one network
# Seconds within which the leaves of a crowd stand for a free seat, each at its time, so that most find it taken.
# For so long a swarm that has lost directors still counts as a crowd.
FILLING: Final = 600.0


@dataclass(slots=True)
class _Contact:
    """`has_answered` is None until its first exchange has ended."""

    reader: ListReader
    due: float
    pause: float = FIRST_REFRESH
    has_answered: bool | None = None
    is_asked: bool = False
    listed: float = -math.inf  # when it last gave its list


class Roles:
    """`port` is where this node listens, 0 for nowhere. `linked` gives the nodes to which it has a link.

    After each call the driver sends the `asks`, carries out what the membership has to do, and looks at `view` and
    `held`. `on_record` gets the records that other nodes sent. Call `moved` first.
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
        self.directors: dict[str, SignedRecord] = {}  # the records of those in the view
        self.held: tuple[str, ...] = ()  # the nodes to which a leaf keeps its links
        self._node = node
        self._port = port
        self._membership = membership
        self._seats = membership.seats
        self._entropy = entropy
        self._linked = linked
        self._on_record = on_record
        self._list = DirectorList()  # the one that this node hands on
        self._lists: BoundedDict[str, tuple[float, DirectorList]] = BoundedDict(MOST_LISTS)  # until when they count
        self._eligible: frozenset[str] = frozenset()  # the directors that it may ask, …
        self._likely: tuple[str, ...] = ()  # … and those that it tries, in their order
        self._contacts: BoundedDict[str, _Contact] = BoundedDict(MOST_CONTACTS)
        self._witnesses: dict[str, None] = {}  # who may be asked for a dial-back; the first is being asked
        self._may_be_reached = True  # no dial-back has failed in this network
        self._unasked: BoundedDict[str, None] = BoundedDict(MOST_CONTACTS)  # new peers, until it is their turn
        self._numbers = itertools.count(1)
        self._open: dict[int, tuple[str, _Contact | None]] = {}  # None for a dial-back
        self._asks: list[Ask] = []
        self._timer = self._long_up_at = self._free_since = math.inf
        self._crowded_until = self._stood_at = -math.inf
        self._was_full = False  # it knew a crowd of directors when it last looked

    @property
    def is_director(self) -> bool:
        return self.record.record.is_director

    def moved(self, endpoints: tuple[Endpoint, ...], flags: int, *, now: float) -> None:
        """The node has these addresses now. It is a leaf until another one has dialled it back there."""
        for table in (self._lists, self._contacts, self._witnesses, self._unasked, self._open):
            table.clear()
        self._long_up_at, self._free_since, self._crowded_until = now + LONG_UP_AFTER, math.inf, -math.inf
        self._was_full, self._may_be_reached = False, bool(self._port)
        self.record = self._membership.set_own_record(endpoints, flags | SERVES_LEAVES, now=now)
        self._look(now)

    def met(self, node: str, *, now: float, was_sought: bool = False) -> None:
        """There is a link to a node that is new here, and may know other directors.

        Who is settled in a crowd meets too many to ask them, unless it `was_sought`: dialled for that purpose.
        """
        is_settled = self.view.is_crowded and (self.is_director or self.view.through)
        if was_sought or not is_settled:
            self._unasked[node] = None
            self._ask_new_peers(now)

    def lost(self, node: str, *, now: float) -> None:
        """The link to `node` has ended, or a question over it got no answer."""
        contact = self._contacts.get(node)
        if node in self.held and contact is not None and not contact.is_asked:
            self._failed(contact, now)
            self._hold(now)

    def refresh(self, *, now: float) -> None:
        """A leaf in a crowd needs the present homes, where a list of a minute ago would do otherwise."""
        for contact in filter(None, map(self._contacts.get, self.view.through or ())):
            contact.due = min(contact.due, contact.listed + FIRST_REFRESH)
        self._hold(now)

    def heard(self, events: Iterable[Event], *, now: float) -> None:
        """What the membership reports."""
        if not self.is_director:
            return
        if Outranked(self._node) in events:
            self._lists[self._node] = now + NAMED_FOR, self._list
            self._step_down(now)
        self._look(now)

    def answer(self, peer: str, question: ListDirectors | WhoDirects, *, now: float) -> Listed | Directors:
        """Raises MalformedData for a record that is none."""
        if question.record is not None and (record := open_record(question.record)).record.node_id == peer:
            self._on_record(record)
            if record.record.is_director and peer not in self.directors and not self.view.is_crowded:
                self._take(peer, DirectorList([record]), now)
        return self._list.answer(question)

    def asks(self) -> list[Ask]:
        """Each once, in order."""
        out, self._asks = self._asks, []
        return out

    def answered(self, ask: int, answer: object, *, now: float) -> None:
        """`answer` is None when there is none."""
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
        """The node does not know the question."""
        node, contact = self._open.get(ask, ("", None))
        if contact is None or contact.reader.is_older:
            self.answered(ask, None, now=now)
        else:
            del self._open[ask]
            contact.is_asked, contact.reader = False, ListReader(is_older=True)
            self._ask(node, contact)

    def next_timer(self) -> float:
        """When to call `handle_timer`."""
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

    # The directors

    def _take(self, node: str, listed: DirectorList, now: float) -> None:
        """`node` names these directors."""
        is_same = node in self._lists and self._lists[node][1] is listed
        is_new_director = self.is_director and now < self._stood_at + ON_TRIAL
        if is_new_director and not self.view.is_crowded and not self._has_seat(listed.records.values()):
            self._step_down(now)  # it stood among newcomers: to join would only put another director out
        if not self.is_director:
            self._lists[node] = now + NAMED_FOR, listed
        if is_same:
            return
        new = [one for tag, one in listed.records.items() if tag not in self._list.records]
        for one in new:
            self._on_record(one)
        if self.is_director:
            if listed.has(node):
                self._membership.met(node, now=now)
            self._greet([one for one in new if one.record.node_id not in self.directors], now)
        else:
            self._look(now)

    def _look(self, now: float) -> None:
        """Work out who the directors are."""
        if self.is_director:
            self.directors = self._membership.members()
            self._list = DirectorList(self.directors.values(), self._node)
        else:
            lists = {node: listed.records.values() for node, (_, listed) in self._lists.items()}
            self.directors = {one.record.node_id: one for records in lists.values() for one in records}
            self.directors.pop(self._node, None)
            self.directors = {one.record.node_id: one for one in best(self.directors.values())}
            # Not what other leaves said: two of them would keep a dead director alive for each other.
            first_hand = [node for node, (_, listed) in self._lists.items() if listed.has(node)]
            self._list = self._lists[first_hand[-1]][1] if first_hand else DirectorList()
            if self._list.has(self._node):  # from before it stepped down: its leaves would stay with it
                self._list = DirectorList(o for o in self._list.records.values() if o.record.node_id != self._node)
        directors = frozenset(self.directors)
        older = frozenset(node for node, one in self.directors.items() if not one.record.flags & SERVES_LEAVES)
        if len(directors) - len(older) >= self._seats.crowd or self._was_full:
            self._crowded_until = now + FILLING
        self._was_full = len(directors) - len(older) >= self._seats.crowd
        is_crowded = now < self._crowded_until
        eligible = directors - {self._node}
        if is_crowded:
            eligible = frozenset() if self.is_director else eligible - older
        if eligible != self._eligible:
            self._eligible, self._likely = eligible, homes(self._node.encode(), eligible, MOST_CONTACTS // 2)
        self.view = View(directors, older, is_crowded, self.view.through)
        self._hold(now)

    def _greet(self, directors: list[SignedRecord], now: float) -> None:
        chosen = sample(self._entropy, directors, GREETED)
        self._membership.join([endpoint for one in chosen for endpoint in one.record.endpoints], now=now)

    # The three that it asks

    def _hold(self, now: float) -> None:
        """Ask the first three nodes that answer, when it is time, and before them those that failed."""
        held: list[str] = []
        hopes, self._timer = 0, math.inf
        for node in () if self.is_director and self.view.is_crowded else self._candidates():
            contact = self._contact(node, now) if hopes < LEAF_LINKS else self._contacts.get(node)
            if contact is None:
                continue
            if hopes < LEAF_LINKS or contact.has_answered:
                if contact.due <= now:
                    self._ask(node, contact)
                if not contact.is_asked:
                    self._timer = min(self._timer, contact.due)
            hopes += contact.has_answered is not False
            if contact.has_answered:
                held.append(node)
                if len(held) == LEAF_LINKS:
                    break
        self.held = () if self.is_director else tuple(held)
        through = None
        if self.view.is_crowded and not self.is_director:
            through = tuple([node for node in held if node in self._eligible])
        if through != self.view.through:
            self.view = View(self.view.directors, self.view.older, self.view.is_crowded, through)

    def _candidates(self) -> Iterable[str]:
        """Who is or will soon be a director needs no new link for that: nobody looks for it at its three best."""
        linked = self._linked()
        is_anywhere = self.is_director or (self._may_be_reached and not self.view.is_crowded)
        yield from sorted(self._likely, key=lambda node: node not in linked) if is_anywhere else self._likely
        yield from sorted(linked.difference(self._likely))[: MOST_CONTACTS // 2]

    def _ask_new_peers(self, now: float) -> None:
        """A few at a time: in a room that arrives together, most are known directors when it is their turn."""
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
            self._failed(contact, now)  # it is no director
        elif self.view.is_crowded:  # at any time at first, so that the three take turns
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

    # Becoming a director

    def _has_seat(self, directors: Iterable[SignedRecord]) -> bool:
        own = self.record.record
        least, others = merit(own.flags), (one.record for one in directors if one.record.public_key != own.public_key)
        return sum(merit(other.flags) >= least for other in others) < self._seats.enough

    def _stands(self, now: float) -> bool:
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
            if contact.due < math.inf:  # else its answer is being dealt with
                contact.due = now

    def _publish(self, flags: int, now: float) -> None:
        self.record = self._membership.set_own_record(self.record.record.endpoints, flags, now=now)
