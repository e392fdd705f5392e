"""Tests that every node derives the same team from the same entries, and that only entitled keys change it."""

from __future__ import annotations

import random

import pytest

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.identity.key import node_id
from p2pmods.protocol.team.document import Document
from p2pmods.protocol.team.edits import claim_for, root_key
from p2pmods.protocol.team.entries import (
    MAX_NUMBER,
    MAX_TEAM_ADDRESSES,
    Addresses,
    Policy,
    Resignation,
    Roll,
    Seat,
    Standing,
    decode_entries,
    encode_entries,
    open_entry,
)
from p2pmods.protocol.team.messages import NOT_READY, REJECTED
from p2pmods.protocol.team.policies import MAX_POLICIES_PER_ADMIN
from p2pmods.protocol.team.redemption import Refusal, check_claim, open_ticket
from p2pmods.protocol.team.rolls import MAX_ROLLS_PER_ADMIN
from p2pmods.protocol.wire.codec import MAX_ELEMENTS, evolve
from tests.protocol.team.documents import (
    ANN,
    BOB,
    CODE,
    CY,
    DAY,
    EVE,
    IDS,
    KEYS,
    MALLORY,
    NOW,
    ROOT,
    TEAM,
    admit,
    edit,
    office,
    secret,
)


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


def test_removal_voids_tickets_and_makes_the_keys_that_it_had_not_seen_wait():
    before, ticket = office(BOB, EVE)
    after = edit(before, ANN, NOW + 9).remove([IDS[EVE]], [], secret(1))
    stale = admit(before, BOB, ticket, MALLORY)
    merged = union(after, stale)
    assert merged.members == {IDS[ANN], IDS[BOB]}
    assert set(merged.waiting) == {IDS[MALLORY]}
    assert "approval" in str(refusal(merged, ticket))
    assert "void" in str(refusal(merged, ticket, CY))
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


def test_dismissal_keeps_the_known_edits_of_the_administrator():
    document = edit(office(BOB, CY, EVE)[0], ROOT).appoint(IDS[BOB])
    document = edit(edit(document, ANN).remove([IDS[EVE]], [], secret(1)), ANN).set_policy("cooldown = '7d'", "ann")
    document, ci = edit(document, ANN).invite(b"c" * 16, 0, "ci")
    merged = edit(document, ROOT, NOW + 1).dismiss(IDS[ANN], secret(2))
    assert merged.members == {IDS[ANN], IDS[BOB], IDS[CY]}
    assert (merged.standing(IDS[EVE]), merged.rolls.unreviewed()) == (Standing.REMOVED, set())
    assert [item.text for item in merged.policies.applied] == ["cooldown = '7d'"]
    assert (merged.names_secret(secret(2)), merged.needs_roll, merged.policies.needs_merge) == (True, False, False)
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


def test_holder_of_a_ticket_cannot_admit_itself():
    """Only the member that signs an admission checks whether the ticket has expired."""
    document, ticket = office(BOB)
    document = edit(document, MALLORY).admit(claim_for(ticket, IDS[MALLORY]))
    assert IDS[MALLORY] not in document.members
    assert not document.may_sign(IDS[MALLORY])
    assert not document.may_link(IDS[MALLORY], secret(0))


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


@pytest.mark.slow
def test_tampered_foreign_and_oversized_documents_are_rejected(monkeypatch):
    document, _ = office(BOB)
    data = encode_entries(document.entries.values())
    assert Document(TEAM, decode_entries(TEAM, data)).digest == document.digest
    entry = next(iter(document.entries.values()))
    monkeypatch.setattr("p2pmods.protocol.team.entries.MAX_ENTRIES", limit := len(document.entries))
    assert len(decode_entries(TEAM, encode_entries([entry] * limit))) == limit
    for team, bad in ((IDS[EVE], data), (TEAM, data[:-1]), (TEAM, encode_entries([entry] * (limit + 1)))):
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


def test_secret_is_not_enough_for_a_link():
    document, ci = edit(office(BOB)[0], ANN).invite(b"c" * 16, 0, "ci")
    ticket = open_ticket(document, IDS[EVE], claim_for(ci, IDS[EVE])).body.id
    member_ticket = document.seats[IDS[BOB]].ticket
    allowed = [document.may_link(IDS[EVE], secret(0), claimed) for claimed in (None, member_ticket, ticket)]
    assert allowed == [False, False, True]
    assert not document.may_link(IDS[EVE], secret(1), ticket)
    assert not edit(document, ANN).remove([], [ticket], secret(1)).may_link(IDS[EVE], secret(1), ticket)


def test_stale_member_lets_the_invite_of_an_unknown_administrator_wait():
    before, ticket = office(BOB)
    after = edit(admit(before, ANN, ticket, CY), ROOT).appoint(IDS[CY])
    assert refusal(before, edit(after, CY).invite(b"n" * 16, DAY, "")[1]).code == NOT_READY


def test_team_keeps_admitting_after_as_many_have_left_as_it_can_have_members(monkeypatch):
    monkeypatch.setattr("p2pmods.protocol.team.document.MAX_MEMBERS", 5)
    document, ticket = office()
    for key in KEYS[1:12]:
        document = admit(document, ANN, ticket, key)
        assert IDS[key] in document.members
        document = edit(document, key).describe_self("", "", b"", has_left=True)
    assert document.needs_roll  # Older nodes count those that have left.
    assert not edit(document, ANN).settle(secret(1)).needs_roll


def stolen_edits(document):
    """Return what the thief of Ann's machine does: remove everyone, deny everything, and invite itself."""
    document = edit(document, ANN, NOW + 5).remove(document.members - {IDS[ANN]}, [], secret(3))
    document, ticket = edit(edit(document, ANN).set_policy("deny all", "ann"), ANN).invite(b"x" * 16, DAY, "")
    return admit(document, ANN, ticket, MALLORY)


def recovered(document):
    return edit(edit(document, ROOT).appoint(IDS[BOB]), ROOT, NOW + 9).dismiss(IDS[ANN], secret(2))


def test_recovery_code_wins_against_a_stolen_administrator():
    before = edit(office(BOB, CY, EVE)[0], ANN).set_policy("deny one", "ann")
    stolen = stolen_edits(before)
    merged = recovered(before).received(IDS[ANN], list(stolen.entries.values()))
    assert (merged.admins, merged.members) == ({IDS[BOB]}, {IDS[ANN], IDS[BOB]})
    assert (merged.rolls.unreviewed() - merged.members, set(merged.waiting)) == ({IDS[CY], IDS[EVE]}, {IDS[MALLORY]})
    assert [item.text for item in merged.policies.applied] == ["deny one", "deny all"]

    merged = edit(merged, BOB).remove([IDS[ANN], IDS[MALLORY], IDS[EVE]], [], secret(4))
    merged = edit(edit(merged, BOB).approve([IDS[CY]], secret(4)), BOB).set_policy("deny one", "bob")
    assert (merged.members, merged.waiting, merged.rolls.unreviewed()) == ({IDS[BOB], IDS[CY]}, {}, set())
    assert merged.merged(stolen.entries.values()) is merged

    # The thief ignores the dismissal, and goes on.
    again = edit(edit(stolen, ANN, NOW + 99).remove([IDS[CY]], [], secret(5)), ANN).set_policy("deny more", "ann")
    assert merged.received(IDS[ANN], list(again.entries.values())) is merged


def test_former_administrator_lifts_nothing():
    document = edit(office(BOB, CY, EVE)[0], ROOT).appoint(IDS[BOB])
    document = edit(edit(document, BOB).remove([IDS[EVE]], [], secret(1)), BOB).set_policy("deny one", "bob")
    lifted = edit(edit(document, ANN).approve([IDS[EVE]], secret(1)), ANN).set_policy("", "ann")
    merged = union(edit(document, ROOT).dismiss(IDS[ANN], secret(2)), lifted)
    assert IDS[EVE] not in merged.members
    assert "deny one" in [item.text for item in merged.policies.applied]


@pytest.mark.slow
def test_extreme_roll_of_a_thief_does_not_stop_later_edits():
    before, _ = office(BOB, CY)
    junk = [bytes([i % 256, i // 256]) * 8 for i in range(MAX_ELEMENTS)]
    seats = tuple(Seat(item.hex().ljust(52, "a"), Standing.REMOVED.value, b"\xff" * 8) for item in junk)
    roll = Roll(MAX_NUMBER, 0, tuple(junk), seats, tuple(item[:8] for item in junk))
    stolen = edit(before, ANN)._add(roll, Policy(1, MAX_NUMBER, IDS[ANN], "", NOW, "deny all"))
    for document in (union(recovered(before), stolen), recovered(stolen)):
        document = edit(edit(document, BOB).settle(secret(4)), BOB).approve([IDS[CY]], secret(4))
        document, ci = edit(document, BOB).invite(b"c" * 16, 0, "ci")
        document = edit(document, BOB).remove([IDS[ANN]], [document.invitations[0].body.id], secret(5))
        document = edit(document, BOB).set_policy("", "bob")
        assert (document.members, document.names_secret(secret(5))) == ({IDS[BOB], IDS[CY]}, True)
        assert [item.text for item in document.policies.applied] == [""]
        assert "removed the CI value" in str(refusal(document, ci))


def test_administrator_that_has_left_is_no_longer_one_even_with_a_backup():
    backup = edit(office(BOB, CY)[0], ROOT).appoint(IDS[BOB])
    left = edit(edit(backup, ANN).resign(), ANN).describe_self("ann", "", b"", has_left=True)
    assert (left.admins, left.members, left.secret) == ({IDS[BOB]}, {IDS[BOB], IDS[CY]}, backup.secret)
    returned = edit(left, ANN, NOW + 1).describe_self("ann", "", b"", has_left=False)
    assert (IDS[ANN] in returned.members, returned.admins) == (True, {IDS[BOB]})
    later, ticket = edit(backup, ANN).invite(b"l" * 16, DAY, "")
    merged = union(returned, edit(later, ANN).resign())  # A second resignation lists the new ticket.
    assert "not from a current administrator" in str(refusal(merged, ticket))


def test_oldest_rolls_stay_replaced_when_their_ids_no_longer_fit(monkeypatch):
    monkeypatch.setattr("p2pmods.protocol.team.edits.MAX_ELEMENTS", 6)
    history = [office(BOB)[0]]
    for number in range(20):
        history.append(edit(history[-1], ANN).remove([], [], secret(number)))
    assert union(*history).digest == history[-1].digest


def older_policy(document, key, text):
    """Set a policy as commit 1c2a612 does."""
    latest = document.policies.latest
    number = latest.rank[1] + 1 if latest and latest.rank[0] == document.epoch else 1
    return edit(document, key)._add(Policy(document.epoch, number, IDS[key], "", NOW, text))


def test_older_administrator_replaces_only_the_policies_that_it_has_seen():
    first = older_policy(edit(office(BOB)[0], ROOT).appoint(IDS[BOB]), BOB, "first")
    second = older_policy(first, BOB, "second")
    by_ann = edit(second, ANN).set_policy("new", "")
    assert [item.text for item in union(by_ann, first).policies.applied] == ["new"]
    merged = union(by_ann, older_policy(older_policy(second, BOB, "third"), BOB, "fourth"))
    assert [item.text for item in merged.policies.applied] == ["fourth", "new"]

    merged = edit(merged, ANN).set_policy("both", "", is_merge=True)
    assert (merged.policies.has_conflict, merged.policies.needs_merge) == (True, False)
    copied = merged.policies.latest.signed.body.text  # An older release prints the last line too.
    assert [item.text for item in older_policy(merged, BOB, copied).policies.applied] == [copied]


def test_second_resignation_is_accepted_only_from_a_member():
    document = edit(office(BOB)[0], ROOT).appoint(IDS[BOB])
    left = edit(edit(document, ANN).resign(), ANN).describe_self("ann", "", b"", has_left=True)
    empty = list(edit(document, ANN)._add(Resignation(b"")).entries.values())
    assert left.received(IDS[ANN], empty) is left
    assert left.received(IDS[BOB], empty).secret is None


def test_waiting_keys_are_limited_and_those_that_members_admitted_come_first(monkeypatch):
    monkeypatch.setattr("p2pmods.protocol.team.document.MAX_WAITING", 3)
    before, ticket = office(BOB, EVE)
    after = edit(before, ANN, NOW + 9).remove([IDS[EVE]], [], secret(1))
    fakes = [admit(before, EVE, ticket, key) for key in KEYS[10:30]]
    merged = union(after, admit(before, BOB, ticket, CY), *fakes)
    assert (len(merged.waiting), IDS[CY] in merged.waiting) == (3, True)


def test_admissions_between_two_rolls_are_limited(monkeypatch):
    monkeypatch.setattr("p2pmods.protocol.team.document.MAX_ADMISSIONS", 2)
    assert len(office(BOB, CY, EVE)[0].admissions) == 2


def test_stale_roll_does_not_bring_back_a_key_whose_removal_a_full_roll_has_forgotten(monkeypatch):
    for module in ("edits", "rolls"):
        monkeypatch.setattr(f"p2pmods.protocol.team.{module}.MAX_ELEMENTS", 4)
    before = edit(office(BOB, EVE)[0], ROOT).appoint(IDS[BOB])
    full = edit(before, ANN).remove([IDS[EVE]], [], secret(1))
    full = edit(full, ANN, NOW + 9).remove([IDS[key] for key in KEYS[10:12]], [], secret(2))
    assert full.standing(IDS[EVE]) is None
    assert IDS[EVE] not in union(full, edit(before, BOB).remove([], [], secret(3))).members


def test_concurrent_edits_of_one_administrator_are_limited():
    before, _ = office()
    edits = [edit(before, ANN).remove([], [bytes([i]) * 8], secret(i)) for i in range(MAX_ROLLS_PER_ADMIN + 1)]
    assert len(union(*edits).rolls.heads) == MAX_ROLLS_PER_ADMIN
    before = edit(before, ANN).set_policy("", "")
    edits = [edit(before, ANN).set_policy(f"# {i}", "") for i in range(MAX_POLICIES_PER_ADMIN + 1)]
    assert len(union(*edits).policies.kept) == MAX_POLICIES_PER_ADMIN
