"""Tests of what is announced to followers, and of the order in which their requests are served."""

from __future__ import annotations

from p2pmods.protocol.identity.key import public_bytes
from p2pmods.protocol.transfer.limits import UploadLimits
from p2pmods.protocol.transfer.messages import (
    MAX_OTHER_FOLLOWERS,
    PIECE_SIZE,
    Follow,
    GetPieces,
    Have,
    OtherFollowers,
    PieceHashes,
    ZipName,
)
from p2pmods.protocol.transfer.piece_announcements import PieceOffer
from p2pmods.protocol.transfer.piece_list import PieceList
from p2pmods.protocol.transfer.super_seeding import PieceDistribution
from p2pmods.protocol.transfer.upload_slots import UploadSlots
from simulations.virtual.directory_cluster import member

NAME = ZipName("example.org/acme/widget", "v1.0.0", None, bytes(16))
KEY = member(0).key


def offer_to(*nodes, distribution=None):
    """Return an offer with these followers and two pieces so far."""
    offer = PieceOffer(PieceList(NAME, public_bytes(KEY)), KEY, distribution)
    for node in nodes:
        assert offer.follow(node, Follow(NAME, 0, node.encode()), len(nodes), now=0)
    for _ in range(2):
        offer.pieces.append(bytes(32))
    offer.grew(now=0)
    return offer


def test_everything_is_announced_to_a_follower_only_once():
    offer = offer_to("ann", "bob")
    part, *rest = offer.announcements("ann", now=0)
    assert (part.start, len(part.hashes), rest) == (0, 64, [Have(b"\x03"), OtherFollowers((b"bob",))])
    assert offer.announcements("ann", now=0) == []
    offer.pieces.finish(2 * PIECE_SIZE)
    assert [(type(announcement), announcement.length) for announcement in offer.announcements("ann", now=0)] == [
        (PieceHashes, 2 * PIECE_SIZE)
    ]
    assert offer.announcements("ann", now=0) == []


def test_node_beyond_the_follower_limit_gets_referrals_but_no_pieces():
    nodes = [f"n{number}" for number in range(MAX_OTHER_FOLLOWERS + 2)]
    offer = offer_to(*nodes)
    assert not offer.follow("eve", Follow(NAME, 0, b"eve"), len(nodes), now=0)
    assert offer.referrals("eve") == [OtherFollowers(tuple(node.encode() for node in nodes[2:]))]
    assert not offer.has_shown("eve", GetPieces(NAME, 0, 1), now=0)


def test_nobody_follows_twice():
    assert not offer_to("ann").follow("ann", Follow(NAME, 0, b"ann"), 24, now=0)


def test_fetcher_shows_each_follower_only_its_assigned_pieces():
    offer = offer_to("ann", "bob", distribution=PieceDistribution())
    shown = [
        [offer.has_shown(node, GetPieces(NAME, piece, 1), now=0) for piece in range(3)] for node in ("ann", "bob")
    ]
    assert shown == [[True, False, False], [False, True, False]]


def test_sent_bytes_are_counted_while_following():
    offer = offer_to("ann")
    for node, size in (("ann", 100), ("ann", 7), ("bob", 50)):
        offer.sent(node, 0, size, now=0)
    assert offer.unfollow("ann", now=0) == 107
    offer.sent("ann", 1, 100, now=0)  # it left while this piece was in flight
    offer.follow("ann", Follow(NAME, 0, b"ann"), 1, now=0)
    assert offer.unfollow("ann", now=0) == 0


def test_requests_are_answered_in_turn_and_one_peer_does_not_take_all_slots():
    slots = UploadSlots(UploadLimits(max_piece_requests=2, max_piece_requests_per_peer=1))
    assert [slots.enter(name[:3], name) for name in ("ann1", "ann2", "bob1", "eve1")] == [["ann1"], [], ["bob1"], []]
    assert [slots.leave(name) for name in ("bob1", "ann2", "ann1")] == [["eve1"], [], []]


def test_waiting_requests_are_limited_per_peer_and_in_total():
    slots = UploadSlots(UploadLimits(max_piece_requests=0, max_waiting=3, max_waiting_per_peer=2))
    for number in range(2):
        slots.enter("ann", number)
    assert (slots.may_enter("ann"), slots.may_enter("bob")) == (False, True)
    slots.enter("bob", 2)
    assert not slots.may_enter("eve")
