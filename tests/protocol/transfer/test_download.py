"""The nodes that download one zip follow each other so that a piece can travel from any of them to all others."""

from __future__ import annotations

from functools import cache
from random import Random

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.protocol.identity.key import node_id, public_bytes
from p2pmods.protocol.identity.records import NodeRecord, sign_record
from p2pmods.protocol.transfer.download import (
    MAX_CANDIDATES,
    MAX_DIRECT_SOURCES,
    MAX_FOLLOWED_BACK,
    PieceDownloadSession,
)
from p2pmods.protocol.transfer.limits import DownloadLimits, UploadLimits
from p2pmods.protocol.transfer.messages import Follow, OtherFollowers, ZipName
from p2pmods.protocol.transfer.piece_announcements import PieceOffer
from p2pmods.protocol.transfer.piece_list import PieceList

NAME = ZipName("example.com/sdk", "v1.0.0", bytes(32), None)
MAX_NEIGHBORS = DownloadLimits().max_neighbors


@cache
def identity(number: int) -> tuple[str, bytes]:
    key = Ed25519PrivateKey.from_private_bytes(number.to_bytes(32))
    return node_id(key), sign_record(NodeRecord(public_bytes(key), bytes(8), 1, (), 0), key).raw


def new_session(node: str, rng: Random) -> PieceDownloadSession:
    return PieceDownloadSession(node, PieceList(NAME), None, None, lambda _: None, rng, DownloadLimits())


def connect(count: int, rng: Random) -> dict[str, set[str]]:
    """Let nodes arrive in random bursts at one source, and return the followers of each. The source is left out."""
    records = dict(map(identity, range(count)))
    offers, sessions, followers = {"source": PieceOffer(PieceList(NAME))}, {}, {"source": set()}

    def follow(node: str, other: str) -> None:
        if offers[other].follow(node, Follow(NAME, 0, records[node]), UploadLimits().max_followers, now=0):
            followers[other].add(node)
            if other != "source":
                sessions[other].follow_back(node)
            return
        for announcement in offers[other].referrals(node):
            sessions[node].receive_announcement(other, announcement)
        sessions[node].left(other)

    arriving, requests = list(records), []
    while arriving or requests:
        for node in [arriving.pop() for _ in range(min(len(arriving), rng.choice([1, 5, 50])))]:
            sessions[node] = new_session(node, rng)
            sessions[node].add_sources(["source"])
            offers[node], followers[node] = sessions[node].offer, set()
        rng.shuffle(requests)
        for request in requests:
            follow(*request)
        for other, node in sorted((other, node) for other, nodes in followers.items() for node in nodes):
            for announcement in offers[other].announcements(node, now=0):
                sessions[node].receive_announcement(other, announcement)
        requests = [(node, other) for node, session in sessions.items() for other in session.to_follow()]
    del followers["source"]
    return followers


@pytest.mark.parametrize("count", [2, 15, 20, 30, 100])
@pytest.mark.parametrize("seed", range(3))
def test_a_piece_reaches_every_node_in_a_few_hops_without_the_source(count: int, seed: int) -> None:
    followers = connect(count, Random(seed))
    for start in followers:
        reached = {start}
        for _ in range(6):
            reached = reached.union(*(followers[node] for node in reached))
        assert reached == set(followers)


def test_a_neighbor_that_leaves_is_replaced_by_one_that_was_announced_earlier() -> None:
    session = new_session("me", Random(1))
    records = dict(map(identity, range(MAX_NEIGHBORS + 1)))
    session.receive_announcement("source", OtherFollowers(tuple(records.values())))
    chosen = session.to_follow()
    session.left(chosen[0])
    assert sorted([*chosen, *session.to_follow()]) == sorted(records)


def test_sources_and_followers_are_limited() -> None:
    session = new_session("me", Random(1))
    sources = [f"source{number}" for number in range(10 * MAX_CANDIDATES)]
    session.add_sources(sources)
    for number in range(10 * MAX_FOLLOWED_BACK):
        session.follow_back(f"follower{number}")
    followed = session.to_follow()
    assert followed[:MAX_DIRECT_SOURCES] == sources[:MAX_DIRECT_SOURCES]
    assert len(followed) == MAX_FOLLOWED_BACK + MAX_NEIGHBORS
    tried = 0
    while followed:
        tried += len(followed)
        for node in followed:
            session.left(node)
        followed = session.to_follow()
    assert tried == MAX_FOLLOWED_BACK + MAX_CANDIDATES
