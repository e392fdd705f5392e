"""Tests that every node derives the same team from the same entries, and that only entitled keys change it."""

from __future__ import annotations

import random
from dataclasses import dataclass, field

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.errors import MalformedData
from p2pmods.protocol.identity.key import node_id
from p2pmods.protocol.team.document import Document
from p2pmods.protocol.team.edits import Editor, claim_for, format_recovery_code, root_key
from p2pmods.protocol.team.entries import (
    MAX_ENTRIES,
    MAX_TEAM_ADDRESSES,
    Addresses,
    Standing,
    decode_entries,
    encode_entries,
    open_entry,
)
from p2pmods.protocol.team.messages import NOT_READY, REJECTED
from p2pmods.protocol.team.redemption import Refusal, check_claim
from p2pmods.protocol.wire.codec import evolve

NOW, DAY = 1_800_000_000, 86400
CODE = format_recovery_code(bytes(20))
ROOT = root_key(CODE)
TEAM = node_id(ROOT)
KEYS = [Ed25519PrivateKey.from_private_bytes(bytes([i]) * 32) for i in range(40)]
ANN, BOB, CY, EVE, MALLORY = KEYS[:5]
IDS = {key: node_id(key) for key in KEYS}


def secret(number):
    return bytes([number]) * 32


def edit(document, key, now=NOW):
    return Editor(document, key, now)


def admit(document, witness, ticket, key, now=NOW):
    claim = claim_for(ticket, IDS[key])
    check_claim(document, IDS[key], claim, clock=now, now=now)
    return edit(document, witness, now).admit(claim)


def office(*members):
    """Return a team that Ann administers, and the ticket with which the members joined."""
    document = edit(edit(Document(TEAM), ROOT).appoint(IDS[ANN]), ANN).name_secret(secret(0))
    document, ticket = edit(document, ANN).invite(b"t" * 16, 7 * DAY, "")
    for key in members:
        document = admit(document, ANN, ticket, key)
    return document, ticket


def union(*documents):
    return Document(TEAM, [signed for document in documents for signed in document.entries.values()])


def refusal(document, ticket, key=MALLORY, now=NOW, clock=NOW):
    with pytest.raises(Refusal) as caught:
        check_claim(document, IDS[key], claim_for(ticket, IDS[key]), clock=clock, now=now)
    return caught.value


def test_recovery_code_ignores_case_and_punctuation():
    assert node_id(root_key(f" {CODE.lower().replace('-', ' ')}\n")) == TEAM
    assert node_id(root_key("B" + CODE[1:])) != TEAM


def test_member_that_is_no_administrator_changes_nothing():
    document, _ = office(BOB, EVE)
    eve = edit(document, EVE, NOW + 1)
    attempts = [
        eve.remove([IDS[BOB]], [], secret(1)),
        eve.name_secret(secret(1)),
        eve.set_policy("cooldown = 0", "eve"),
        eve.invite(b"e" * 16, DAY, "")[0],
        eve.invite(b"e" * 16, 0, "ci")[0],
        eve.appoint(IDS[EVE]),
        eve.dismiss(IDS[ANN], secret(1)),
    ]
    assert all(attempt is document for attempt in attempts)
    assert "not from a current administrator" in str(refusal(document, eve.invite(b"e" * 16, DAY, "")[1]))


def test_administrator_cannot_appoint_or_remove_another():
    document = edit(office(BOB, EVE)[0], ROOT).appoint(IDS[BOB])
    assert edit(document, ANN).appoint(IDS[EVE]) is document
    assert IDS[BOB] in edit(document, ANN).remove([IDS[BOB]], [], secret(1)).members


def test_removal_voids_tickets_and_the_admissions_that_it_had_not_seen():
    before, ticket = office(BOB, EVE)
    after = edit(before, ANN, NOW + 9).remove([IDS[EVE]], [], secret(1))
    stale = admit(before, BOB, ticket, MALLORY)
    merged = union(after, stale)
    assert merged.members == {IDS[ANN], IDS[BOB]}
    assert merged.digest == after.digest
    assert "void" in str(refusal(merged, ticket))
    assert "removed" in str(refusal(merged, ticket, EVE))
    assert not any(merged.may_link(IDS[key], secret(0)) for key in (EVE, MALLORY))
    assert not merged.may_link(IDS[EVE], secret(1))
    assert not merged.may_sign(IDS[EVE])


def test_stale_member_does_not_reject_a_newer_ticket_for_good():
    before, _ = office(BOB, EVE)
    after = edit(before, ANN, NOW + 9).remove([IDS[EVE]], [], secret(1))
    assert refusal(before, edit(after, ANN, NOW + 10).invite(b"n" * 16, DAY, "")[1]).code == NOT_READY


def test_simultaneous_removals_keep_neither_secret():
    document = edit(office(BOB, CY, EVE)[0], ROOT).appoint(IDS[BOB])
    merged = union(
        edit(document, ANN).remove([IDS[CY]], [], secret(1)), edit(document, BOB).remove([IDS[EVE]], [], secret(2))
    )
    assert (merged.members, merged.secret) == ({IDS[ANN], IDS[BOB]}, None)
    assert edit(merged, BOB).name_secret(secret(3)).names_secret(secret(3))


def test_dismissal_keeps_the_known_edits_of_the_administrator_and_voids_the_others():
    document = edit(office(BOB, CY, EVE)[0], ROOT).appoint(IDS[BOB])
    document = edit(edit(document, ANN).remove([IDS[EVE]], [], secret(1)), ANN).set_policy("cooldown = '7d'", "ann")
    document, ci = edit(document, ANN).invite(b"c" * 16, 0, "ci")
    dismissed = edit(document, ROOT, NOW + 1).dismiss(IDS[ANN], secret(2))
    stolen = edit(edit(document, ANN, NOW + 5).remove([IDS[CY]], [], secret(3)), ANN).set_policy("", "ann")
    merged = union(dismissed, stolen)
    assert merged.members == {IDS[ANN], IDS[BOB], IDS[CY]}
    assert merged.standing(IDS[EVE]) == Standing.REMOVED
    assert (merged.policy.body.text, merged.names_secret(secret(2))) == ("cooldown = '7d'", True)
    assert check_claim(merged, IDS[MALLORY], claim_for(ci, IDS[MALLORY]), clock=NOW, now=NOW).body.label == "ci"


def test_addresses_of_all_administrators_are_merged_and_outlast_a_dismissal():
    document = edit(office(BOB, EVE)[0], ROOT).appoint(IDS[BOB])
    by_ann = edit(document, ANN).add_addresses(["ann.example:1"])
    by_bob = edit(document, BOB, NOW + 1).add_addresses(["bob.example:1"])
    by_eve = edit(document, EVE, NOW + 2).add_addresses(["eve.example:1"])
    merged = union(by_ann, by_bob, by_eve)
    assert merged.addresses == ("bob.example:1", "ann.example:1")
    assert edit(merged, ROOT).dismiss(IDS[ANN], secret(2)).addresses == merged.addresses
    for port in range(1, 21):
        merged = edit(merged, ANN).add_addresses([f"10.0.0.1:{port}"])
    assert merged.addresses == tuple(f"10.0.0.1:{20 - age}" for age in range(MAX_TEAM_ADDRESSES))


@pytest.mark.parametrize("address", ["", "host", "host:0", ":1", "a b:1", "\x1b[2J:1", "[x]:1", "a" * 300 + ":1"])
def test_invalid_address_is_rejected(address):
    with pytest.raises((ValueError, MalformedData)):
        Addresses(1, (address,))


def test_ci_ticket_survives_removals_until_it_is_revoked_and_admits_nobody():
    document, ci = edit(office(EVE)[0], ANN).invite(b"c" * 16, 0, "ci")
    document = edit(document, ANN).remove([IDS[EVE]], [], secret(1))
    assert admit(document, ANN, ci, MALLORY, NOW + 900 * DAY) is document
    revoked = edit(document, ANN).remove([], [document.invitations[0].body.id], secret(2))
    assert "removed the CI value ci" in str(refusal(union(revoked, document), ci))


def test_claim_is_useless_to_another_node():
    document, ticket = office()
    claim = claim_for(ticket, IDS[BOB])
    for stolen in (claim, evolve(claim, node=IDS[EVE])):
        with pytest.raises(Refusal):
            check_claim(document, IDS[EVE], stolen, clock=NOW, now=NOW)


@pytest.mark.parametrize("error", [-DAY, DAY])
def test_clock_that_is_a_day_wrong_is_tolerated_or_named(error):
    document, ticket = office()
    assert IDS[BOB] in admit(document, ANN, ticket, BOB, NOW + error).members
    document, short = edit(document, ANN).invite(b"s" * 16, 3600, "")
    refused = refusal(document, short, now=NOW + error)
    assert (refused.code, "clock" in str(refused)) == (REJECTED, True)


def test_tampered_foreign_and_oversized_documents_are_rejected():
    document, _ = office(BOB)
    data = encode_entries(document.entries.values())
    assert Document(TEAM, decode_entries(TEAM, data)).digest == document.digest
    entry = next(iter(document.entries.values()))
    for team, bad in ((IDS[EVE], data), (TEAM, data[:-1]), (TEAM, encode_entries([entry] * (MAX_ENTRIES + 1)))):
        with pytest.raises(MalformedData):
            decode_entries(team, bad)
    for change in ({"signature": bytes(64)}, {"term": 7}, {"signer": IDS[EVE]}):
        with pytest.raises(MalformedData):
            open_entry(TEAM, evolve(entry.entry, **change))
    rng = random.Random(1)
    for _ in range(300):
        at = rng.randrange(len(data))
        try:
            entries = decode_entries(TEAM, data[:at] + bytes([rng.randrange(256)]) + data[at + 1 :])
        except MalformedData:
            continue
        assert {signed.id for signed in entries} <= document.entries.keys()


@dataclass
class Simulation:
    """Nodes that edit their own copies, and meet as `DocumentSync` lets them. Removed keys are hostile."""

    rng: random.Random
    documents: dict = field(default_factory=dict)
    secrets: dict = field(default_factory=dict)  # all that each node has ever had
    history: list = field(default_factory=list)
    tickets: list = field(default_factory=list)
    removed: set = field(default_factory=set)
    now: int = NOW

    def update(self, key, document):
        self.documents[key] = document
        self.history.append(document)

    def new_secret(self, key):
        self.secrets[key].add(value := self.rng.randbytes(32))
        return value

    def meet(self, one, other):
        """Each node takes the other's entries if the other regards it as a member, and then the secret too."""
        for asker, responder in ((one, other), (other, one), (one, other)):
            document = self.documents[responder]
            if IDS[asker] in document.members:
                self.update(asker, self.documents[asker].merged(document.entries.values()))
                self.secrets[asker] |= set(filter(document.names_secret, self.secrets[responder]))

    def resolve_fork(self, key):
        if self.documents[key].secret is None and IDS[key] in self.documents[key].admins:
            self.update(key, edit(self.documents[key], key, self.now).name_secret(self.new_secret(key)))

    def step(self, group):
        rng, self.now = self.rng, self.now + self.rng.randrange(3)
        key, other = rng.choice(group), rng.choice(group)
        document = self.documents[key]
        editor, action = edit(document, key, self.now), rng.random()
        if action < 0.4:
            self.meet(key, other)
            self.resolve_fork(key)
        elif action < 0.5:  # a replay of any part of any earlier document
            old = list(rng.choice(self.history).entries.values())
            self.update(key, document.merged(rng.sample(old, rng.randrange(len(old) + 1))))
        elif action < 0.65:
            self.update(key, editor.set_policy(f"# {rng.random()}", ""))
        elif action < 0.75:
            document, ticket = editor.invite(rng.randbytes(16), DAY, "")
            self.update(key, document)
            self.tickets.append(ticket)
        elif action < 0.87:
            self.redeem(key, [*self.removed, *[new for new in KEYS if new not in self.documents][:1]])
        elif (victim := rng.choice(KEYS[3:8])) in self.documents:  # The first three keys are administrators.
            self.update(key, editor.remove([IDS[victim]], [], self.new_secret(key)))
            if self.documents[key].state != document.state:
                self.removed.add(victim)

    def redeem(self, witness, candidates):
        """Let a new key try any ticket, or a removed key the one with which it joined."""
        document, key = self.documents[witness], self.rng.choice(sorted(candidates, key=IDS.get))
        ticket = self.tickets[0] if key in self.removed else self.rng.choice(self.tickets)
        if IDS[witness] in document.members:
            try:
                self.update(witness, admit(document, witness, ticket, key, self.now))
            except Refusal:
                return
            self.documents.setdefault(key, Document(TEAM))
            self.secrets.setdefault(key, set())
            self.meet(key, witness)


@pytest.mark.parametrize("seed", range(40))
def test_random_edits_partitions_and_replays_converge(seed):
    team, admins = KEYS[:8], KEYS[:3]
    document, ticket = office(*team[1:])
    for key in admins:
        document = edit(document, ROOT).appoint(IDS[key])
    run = Simulation(random.Random(seed), dict.fromkeys(team, document), {key: {secret(0)} for key in team})
    run.history, run.tickets = [document], [ticket]
    for _ in range(6):
        nodes = run.rng.sample(list(run.documents), len(run.documents))
        cut = run.rng.randrange(1, len(nodes))
        for _ in range(20):
            run.step(run.rng.choice([nodes[:cut], nodes[cut:]]))
    if seed % 2:  # The owner of the recovery code dismisses an administrator, on a machine that has heard from it.
        run.meet(ANN, CY)
        run.update(ANN, edit(run.documents[ANN], ROOT, run.now).dismiss(IDS[CY], run.new_secret(ANN)))
    for _ in range(4):
        for key in run.documents:
            run.meet(key, ANN)
            run.meet(key, BOB)
            run.resolve_fork(key)

    final = run.documents[ANN]
    members = [key for key in run.documents if IDS[key] in final.members]
    assert {run.documents[key].digest for key in members} == {final.digest}
    holders = {key for key, known in run.secrets.items() if any(map(final.names_secret, known))}
    assert holders == set(members)
    assert run.removed.isdisjoint(members)
    assert set(team) - run.removed <= set(members)
    everything = [signed for old in run.history for signed in old.entries.values()]
    replayed = final.merged(everything)
    assert (replayed.members, replayed.secret, replayed.policy) == (final.members, final.secret, final.policy)
