"""Random histories of a team whose machines are apart, checked after every step against a model of who knew what.

The model is a graph of events, each of which has the events that its author knew. It never looks at an entry.
Run more histories with P2PMODS_TEST_HISTORIES=2000.
"""

from __future__ import annotations

import random
import re
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache
from itertools import combinations

import pytest

from p2pmods.protocol.team import redemption
from p2pmods.protocol.team.edits import Editor, claim_for
from p2pmods.protocol.team.redemption import Refusal, check_claim, open_ticket
from tests.protocol.team.documents import DAY, IDS, KEYS, NOW, ROOT, TEAM, office, secret
from tests.protocol.team.older_release import OlderView
from tests.seeds import seeds

pytestmark = pytest.mark.slow

LISTINGS = ("remove", "approve", "dismiss", "settle")  # the edits that say who stays
JOB = IDS[KEYS[-1]]


@dataclass(frozen=True, eq=False)
class Event:
    """`subject` is a node ID, a CI ticket's ID or a rule. `term` is the author's appointment, if it needs one."""

    kind: str
    subject: object = None
    past: frozenset = field(default=frozenset(), repr=False)
    term: Event | None = field(default=None, repr=False)
    staying: frozenset = field(default=frozenset(), repr=False)
    ticket: Event | None = field(default=None, repr=False)
    at: int = 0


class Knowledge:
    """What follows from the events that one machine knows."""

    def __init__(self, events):
        self.events = events
        self.listings = self.of(*LISTINGS)
        self._endings = self.of("dismiss", "resign")

    def of(self, *kinds, subject=None):
        return [event for event in self.events if event.kind in kinds and subject in (None, event.subject)]

    def endings(self, term):
        """Return the dismissals and resignations that end an appointment, or one that another machine made for it."""
        return [end for end in self._endings if end.subject == term.subject and end.at >= term.at]

    def is_valid(self, event):
        """Return whether the author of an edit still speaks for it."""
        ends = [] if event.term is None else self.endings(event.term)
        return all(end.kind == "resign" and event in end.past for end in ends)

    def is_endorsed(self, lift, removal):
        """Return whether a lift stands. A former administrator can take back only its own removal."""
        edits = [lift, *(other for other in self.listings if lift in other.past)]
        author = (removal.term.subject, removal.term.at)
        return any(self.is_valid(edit) or (edit.term.subject, edit.term.at) == author for edit in edits)

    def lifts(self, removal):
        """Return the edits by which an administrator let a key back in, knowing of its removal."""
        approvals = self.of("approve", subject=removal.subject)
        invites = [event.ticket for event in self.of("join", subject=removal.subject)]
        return [edit for edit in approvals + invites if removal in edit.past]

    def is_appointed_despite(self, removal):
        """Return whether the key has been an administrator since the removal. Those cannot be removed."""
        ended = Knowledge(removal.past).endings
        return any(not ended(term) for term in self.of("appoint", subject=removal.subject))

    def has_left(self, node):
        latest = max(self.of("leave", "arrive", subject=node), key=lambda event: event.at, default=None)
        return latest is not None and latest.kind == "leave"


def check_members(known, document):
    removals = known.of("remove")
    # A former administrator's removal leaves no trace if it has taken that removal back.
    lasting = {removal for removal in removals if known.is_valid(removal) or not known.lifts(removal)}
    for join in known.of("join"):
        node = join.subject
        own = [removal for removal in removals if removal.subject == node]
        is_listed = any(node in event.staying for event in known.listings)
        if node in document.members:
            for removal in own:
                is_lifted = any(known.is_endorsed(edit, removal) for edit in known.lifts(removal))
                assert is_lifted or known.is_appointed_despite(removal), "a removal was undone"
            is_known = any(lasting <= other.ticket.past for other in known.of("join", subject=node))
            assert is_listed or is_known or known.of("appoint", subject=node), (
                "a key that a removal had not seen stays"
            )
        elif not known.has_left(node):
            if all(any(known.is_valid(edit) for edit in known.lifts(removal)) for removal in own):
                assert node in document.waiting, "a machine was expelled silently"
            is_kept = any(node in event.staying and known.is_valid(event) for event in known.listings)
            assert own or not is_kept or known.of("leave", subject=node), "a machine that was listed as staying waits"
    for leave in known.of("resign"):
        terms = known.of("appoint", subject=leave.subject)
        assert leave.subject not in document.admins or any(term.at > leave.at for term in terms), "it is still one"


def rules(texts):
    return {rule for text in texts for rule in re.findall(r"rule\d+", text)}


def replaced_by_merged(known):
    """Return the events that a machine may treat as replaced, because of a merge of policies that it lacks."""
    merges = known.of("merge")
    merged = {event for merge in merges for event in merge.past if event.kind == "policy"} - known.events
    replaced = {event for policy in merged for event in policy.past}
    seen = (merge for merge in merges if any(merge in policy.past for policy in known.of("policy")))
    return replaced.union(*(merge.past for merge in seen))


def is_merged_with_a_doubted_policy(known, policy):
    """Return whether a machine may know a former administrator's policy only from its combination with `policy`."""
    merged = {event for merge in known.of("merge") if policy in merge.past for event in merge.past}
    replaced = {event for other in known.of("policy") if known.is_valid(other) for event in other.past}
    return any(event.kind == "policy" and not known.is_valid(event) for event in merged - replaced)


def check_policy(known, document):
    policies, applied = known.of("policy"), rules(edit.text for edit in document.policies.applied)
    for policy in policies:
        later = [other for other in policies if policy in other.past]
        if any(map(known.is_valid, later)):
            assert policy.subject not in applied or is_merged_with_a_doubted_policy(known, policy), "a rule stays"
        elif not later and policy not in replaced_by_merged(known):
            assert policy.subject in applied, "a rule was dropped"
    assert document.policies.has_conflict == (len(applied) > 1), "a conflict is not reported"


@cache
def claim_of_job(ticket):
    return claim_for(ticket, JOB)


@pytest.fixture(autouse=True)
def _verify_each_claim_once(monkeypatch):
    monkeypatch.setattr(redemption, "open_claim", cache(redemption.open_claim))


def check_ci_values(known, document, tickets):
    for event in known.of("ci"):
        is_open = False
        with suppress(Refusal):
            is_open = bool(open_ticket(document, JOB, claim_of_job(tickets[event])))
        if known.of("remove", subject=event.subject):
            assert not is_open, "a revoked CI value works"
        else:
            assert is_open or not known.is_valid(event), "a CI value was lost"


@dataclass
class DocumentOwner:
    key: object
    document: object
    knows: frozenset
    secrets: frozenset = frozenset()  # all that it has ever had

    @property
    def node(self):
        return IDS[self.key]

    @property
    def summary(self):
        return self.document.digest, any(map(self.document.names_secret, self.secrets)), self.knows


class Team:
    """Machines that edit their own copies, and meet as `DocumentSync` lets them."""

    def __init__(self, seed):
        self.rng, self.now = random.Random(seed), NOW
        document, ticket = office(*KEYS[1:7])
        for key in KEYS[1:3]:
            document = Editor(document, ROOT, NOW).appoint(IDS[key])
        terms = [Event("appoint", IDS[key], at=1) for key in KEYS[:3]]
        invite = Event("invite", term=terms[0])
        knows = frozenset([*terms, invite, *(Event("join", IDS[key], ticket=invite) for key in KEYS[:7])])
        self.machines = [DocumentOwner(key, document, knows, frozenset([secret(0)])) for key in KEYS[:7]]
        self.tickets = {invite: ticket}
        self.backups = [replace(machine) for machine in self.machines]
        self.merges = {}
        self.new_keys = iter(KEYS[7:-1])
        self.rules = (f"rule{number}" for number in range(1000))

    def update(self, machine, document, *events):
        is_new = document is not machine.document or not machine.knows.issuperset(events)
        machine.document, machine.knows = document, machine.knows.union(events)
        if is_new:
            self.backups.append(replace(machine))
            known = Knowledge(machine.knows)
            check_members(known, document)
            check_policy(known, document)
            check_ci_values(known, document, self.tickets)

    def editor(self, machine):
        return Editor(machine.document, machine.key, self.now)

    def event(self, machine, kind, subject=None, **more):
        terms = Knowledge(machine.knows).of("appoint", subject=machine.node)
        return Event(kind, subject, machine.knows, max(terms, key=lambda term: term.at, default=None), **more)

    def new_secret(self, machine):
        machine.secrets |= {value := self.rng.randbytes(32)}
        return value

    def send(self, sender, receiver):
        if receiver.node not in sender.document.members:
            return
        document = self.received(receiver.document, sender.node, sender.document)
        events = sender.knows
        is_member = sender.node in receiver.document.members
        if not is_member and sender.node not in receiver.document.merged(sender.document.entries.values()).members:
            events = self.believed(receiver.knows, sender.knows)
        receiver.secrets |= set(filter(sender.document.names_secret, sender.secrets))
        self.update(receiver, document, *events)

    def received(self, document, sender, theirs):
        """Call `Document.received`, unless another machine has done the same merge."""
        key = (document.digest, theirs.digest, sender in document.members or sender)
        if key not in self.merges:
            self.merges[key] = document.received(sender, list(theirs.entries.values()))
        return document if self.merges[key].digest == document.digest else self.merges[key]

    def believed(self, own, told):
        """Return the events that a machine takes from a non-member: no former administrator's edit by itself."""
        resigned = {event.subject for event in own if event.kind == "resign"}
        told = {event for event in told if event.kind != "resign" or event.subject not in resigned}
        known = Knowledge(own | told)
        doubted = {
            event for event in told if event.kind in (*LISTINGS, "policy", "merge") and not known.is_valid(event)
        }
        for event in told - doubted:
            if event.kind in LISTINGS:
                doubted -= {earlier for earlier in event.past if earlier.kind in LISTINGS}
            if event.kind == "policy":
                doubted -= {earlier for earlier in event.past if earlier.kind == "policy"}
            if event.kind == "dismiss":  # The root signs that administrator's policies again.
                doubted -= {item for item in Knowledge(event.past).of("policy") if item.term.subject == event.subject}
        removed = {event.subject for event in doubted}  # The sender no longer has their admissions.
        listed = {earlier for event in told - doubted if event.kind in LISTINGS for earlier in event.past}
        lost = {event for event in told - listed if event.kind == "join" and event.subject in removed}
        return told - doubted - lost

    def meet(self, one, other):
        for sender, receiver in ((one, other), (other, one), (one, other)):
            self.send(sender, receiver)
        for machine in (one, other):
            self.settle(machine)

    def settle(self, machine):
        if machine.node not in machine.document.admins & machine.document.members:
            return
        document = self.editor(machine).settle(value := self.rng.randbytes(32))
        machine.secrets |= set(filter(document.names_secret, [value]))
        events = [self.event(machine, "settle", staying=document.members)]
        self.update(machine, document, *events * (document.state != machine.document.state))
        if document.policies.needs_merge:
            text = " ".join(sorted(rules(edit.text for edit in document.policies.applied)))
            self.update(
                machine, self.editor(machine).set_policy(text, "", is_merge=True), self.event(machine, "merge")
            )

    # What people do

    def set_policy(self, machine):
        rule = next(self.rules)
        self.update(machine, self.editor(machine).set_policy(rule, ""), self.event(machine, "policy", rule))

    def invite(self, machine):
        label = self.rng.choice(["", "", "ci"])
        document, ticket = self.editor(machine).invite(self.rng.randbytes(16), 7 * DAY, label)
        ticket_id = next(iter(set(document.invitations) - set(machine.document.invitations))).body.id
        event = self.event(machine, "ci" if label else "invite", ticket_id)
        self.tickets[event] = ticket
        self.update(machine, document, event)

    def remove(self, machine):
        document = machine.document
        nodes = sorted({*document.seats, *document.waiting} - document.admins)
        victim = self.rng.choice(
            [*nodes, *(signed.body.id for signed in document.invitations if signed.body.label), ""]
        )
        nodes, tickets = [victim] * (victim in nodes), [victim] * isinstance(victim, bytes)
        document = self.editor(machine).remove(nodes, tickets, self.new_secret(machine))
        kind = "remove" if victim else "settle"
        self.update(machine, document, self.event(machine, kind, victim, staying=machine.document.members - {victim}))

    def approve(self, machine):
        if nodes := sorted({*machine.document.waiting, *machine.document.rolls.removals} - machine.document.members):
            node = self.rng.choice(nodes)
            document = self.editor(machine).approve([node], self.new_secret(machine))
            staying = machine.document.members | {node}
            self.update(machine, document, self.event(machine, "approve", node, staying=staying))

    def appoint(self, machine):
        document = machine.document
        if nodes := sorted(node for node in document.members if not document.is_appointed(node)):
            node = self.rng.choice(nodes)
            number = len({end.at for end in Knowledge(machine.knows).of("dismiss", subject=node)}) + 1
            event = Event("appoint", node, machine.knows, at=number)
            self.update(machine, Editor(document, ROOT, self.now).appoint(node), event)

    def dismiss(self, machine):
        if nodes := sorted(filter(machine.document.is_appointed, machine.document.terms)):
            node = self.rng.choice(nodes)
            number = max(term.at for term in Knowledge(machine.knows).of("appoint", subject=node))
            event = Event("dismiss", node, machine.knows, staying=machine.document.members, at=number)
            self.update(
                machine, Editor(machine.document, ROOT, self.now).dismiss(node, self.new_secret(machine)), event
            )

    def join(self, admitter):
        """Let a new key, or one that was removed or has left, try a recent ticket or an old one."""
        key = self.rng.choice([next(self.new_keys), self.rng.choice(self.machines).key])
        invites = [event for event in self.tickets if event.kind == "invite"]
        invite = self.rng.choice([*invites, *invites[-1:] * len(invites)])
        claim = claim_for(self.tickets[invite], IDS[key])
        with suppress(Refusal):
            check_claim(admitter.document, IDS[key], claim, clock=self.now, now=self.now)
            if IDS[key] not in admitter.document.admitted:
                self.update(
                    admitter, self.editor(admitter).admit(claim), Event("join", IDS[key], ticket=invite), invite
                )
            self.machines.append(machine := DocumentOwner(key, admitter.document, admitter.knows))
            self.describe(machine, "arrive")
            self.meet(machine, admitter)

    def leave(self, machine):
        if machine.node in machine.document.admins:
            event = self.event(machine, "resign", machine.node)
            self.update(machine, self.editor(machine).resign(), replace(event, at=event.term.at))
        self.describe(machine, "leave")
        self.send(machine, self.rng.choice(self.machines))

    def describe(self, machine, kind):
        self.now += 1
        document = self.editor(machine).describe_self("", str(self.now), b"", has_left=kind == "leave")
        self.update(machine, document, Event(kind, machine.node, at=self.now))

    def restore(self, machine):
        backup = self.rng.choice([item for item in self.backups if item.key is machine.key])
        machine.document, machine.knows = backup.document, backup.knows

    def clone(self, machine):
        self.machines.append(replace(machine))

    def step(self, site):
        rng, self.now = self.rng, self.now + self.rng.choice([0, 0, 1, 60])
        admins = [machine for machine in site if machine.node in machine.document.admins & machine.document.members]
        members = [machine for machine in site if machine.node in machine.document.members]
        edits = [self.set_policy, self.set_policy, self.invite, self.invite, self.remove, self.remove, self.approve]
        chance = rng.random()
        if chance < 0.35 and admins:
            self.settle(admin := rng.choice(admins))
            rng.choice(edits)(admin)
        elif chance < 0.5 and members:
            self.join(rng.choice(members))
        elif chance < 0.58 and members:
            rng.choice([self.appoint, self.appoint, self.dismiss, self.dismiss, self.leave])(rng.choice(members))
        elif chance < 0.64:
            rng.choice([self.restore, self.restore, self.clone])(rng.choice(site))
        else:
            self.meet(rng.choice(site), rng.choice(site))

    def reunite(self):
        """Let all machines meet until nothing changes."""
        met = set()
        for _ in range(12):
            count = len(met)
            for one, other in combinations(self.machines, 2):
                if (
                    pair := (id(one), id(other), one.summary, other.summary)
                ) not in met and one.summary != other.summary:
                    met.add(pair)
                    self.meet(one, other)
            if len(met) == count:
                return
        pytest.fail("the machines keep changing the document")


@pytest.mark.parametrize("seed", seeds(12))
def test_no_merge_loosens_anything_or_expels_anyone_silently(seed):
    team = Team(seed)
    for _ in range(5):
        machines = team.rng.sample(team.machines, len(team.machines))
        cut = team.rng.randrange(1, len(machines))
        for _ in range(16):
            team.step(team.rng.choice([machines[:cut], machines[cut:]]))
    team.reunite()

    for machine in team.machines:
        document = machine.document
        peers = [other for other in team.machines if other.node in document.members]
        if any(machine.node not in other.document.members for other in (machine, *peers)):
            continue  # It is outside, and the members tell it nothing.
        assert {other.document.digest for other in peers} == {document.digest}
        if any(other.node in document.admins for other in peers):
            check_settled(team, machine, peers)


def check_settled(team, machine, peers):
    """Once an administrator's node has seen everything, replays change nothing and older nodes agree."""
    document = machine.document
    history = [backup for backup in team.backups if backup.knows <= machine.knows]
    entries = {signed for backup in history for signed in backup.document.entries.values()}
    replayed = document.merged(entries)
    assert (replayed.members, replayed.state) == (document.members, document.state)
    applied = rules(edit.text for edit in document.policies.applied)
    assert rules(edit.text for edit in replayed.policies.applied) == applied

    holders = {other.node for other in team.machines if any(map(document.names_secret, other.secrets))}
    assert holders >= {other.node for other in peers}
    removed = {node for node in document.rolls.removals if not document.is_appointed(node)} - document.members
    assert holders.isdisjoint(removed)

    older = OlderView(TEAM, entries)
    resigned = older.admins - document.admins  # For older nodes, only the recovery code ends a term.
    assert older.members - resigned == document.members - resigned
    assert (older.secret, older.revoked) == (replayed.secret, set(document.rolls.revoked))
    assert rules([older.policy.rpartition("\n")[0] or older.policy]) == applied
