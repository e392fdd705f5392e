"""Tests of a seed's copy queue: ordering, limits, retries and restarts."""

from __future__ import annotations

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.protocol.directory.limits import SeedLimits
from p2pmods.protocol.directory.replication_queue import CopyQueue, QueuedVersion

pytestmark = pytest.mark.slow

ANN, BOB = "ann", "bob"
LIMITS = SeedLimits()
NOON = 1.7e9


def version(number: int) -> ModuleVersion:
    return ModuleVersion("example.org/m", f"v1.0.{number}")


def zip_key(number: int) -> FileKey:
    return FileKey(version(number), FileKind.ZIP)


def mod_key(number: int) -> FileKey:
    return FileKey(version(number), FileKind.MOD)


def filled(*keys: FileKey) -> CopyQueue:
    queue = CopyQueue(limits=SeedLimits())
    for key in keys:
        assert queue.put(key, ANN, now=0.0, unix_time=NOON)
    return queue


def test_files_of_one_version_become_one_delayed_copy() -> None:
    queue = filled(mod_key(1), zip_key(1), zip_key(1), mod_key(2))
    assert len(queue) == 2
    assert queue.next(now=LIMITS.first_try_delay - 0.01) is None
    assert queue.next_timer() == LIMITS.first_try_delay
    first, second = queue.next(now=LIMITS.first_try_delay), queue.next(now=LIMITS.first_try_delay)
    assert (first, second) == (QueuedVersion(version(1), True), QueuedVersion(version(2), False))
    assert first is not None
    assert first.file_keys == (mod_key(1), zip_key(1))
    assert second is not None
    assert second.file_keys == (mod_key(2),)
    assert queue.next(now=1e9) is None
    assert queue.next_timer() == math.inf
    queue.done(first, now=2.0)
    queue.done(second, now=2.0)
    assert len(queue) == 0


def test_zip_requested_during_the_metadata_copy_stays_queued() -> None:
    queue = filled(mod_key(1))
    copy = queue.next(now=LIMITS.first_try_delay)
    assert copy == QueuedVersion(version(1), False)
    queue.put(zip_key(1), BOB, now=1.5, unix_time=NOON)
    queue.done(copy, now=2.0)
    again = queue.next(now=2.0)
    assert again == QueuedVersion(version(1), True)
    queue.put(mod_key(1), BOB, now=2.1, unix_time=NOON)
    queue.done(again, now=2.2)
    assert len(queue) == 0


def test_copies_that_fail_are_retried_and_dropped_after_a_week() -> None:
    queue = filled(zip_key(1))
    now, delays = LIMITS.first_try_delay, []
    for _ in range(12):
        copy = queue.next(now=now)
        assert copy is not None
        queue.failed(copy, now=now, unix_time=NOON + LIMITS.queue_ttl)
        delays.append(queue.next_timer() - now)
        now = queue.next_timer()
    assert delays[:4] == [
        LIMITS.first_retry_delay,
        LIMITS.first_retry_delay * 2,
        LIMITS.first_retry_delay * 4,
        LIMITS.first_retry_delay * 8,
    ]
    assert delays[-3:] == [LIMITS.max_retry_delay] * 3
    copy = queue.next(now=now)
    assert copy is not None
    queue.failed(copy, now=now, unix_time=NOON + LIMITS.queue_ttl + 1)
    assert len(queue) == 0
    assert queue.next_timer() == math.inf


def test_the_queue_is_bounded_per_peer_and_in_total() -> None:
    queue = CopyQueue(limits=SeedLimits())
    for number in range(LIMITS.max_queued_per_peer):
        assert queue.put(mod_key(number), ANN, now=0.0, unix_time=NOON)
    assert not queue.put(mod_key(LIMITS.max_queued_per_peer), ANN, now=0.0, unix_time=NOON)
    assert queue.put(zip_key(1), ANN, now=0.0, unix_time=NOON)  # this version is already queued
    for number in range(LIMITS.max_queued_per_peer, LIMITS.max_queued):
        assert queue.put(mod_key(number), f"peer {number // 1000}", now=0.0, unix_time=NOON)
    assert not queue.put(mod_key(LIMITS.max_queued), BOB, now=0.0, unix_time=NOON)
    copy = queue.next(now=LIMITS.first_try_delay)
    assert copy is not None
    queue.done(copy, now=LIMITS.first_try_delay)
    assert queue.put(mod_key(LIMITS.max_queued), ANN, now=0.0, unix_time=NOON)


@given(st.lists(st.tuples(st.integers(0, 9), st.booleans()), max_size=30))
def test_the_queue_survives_a_restart(puts: list[tuple[int, bool]]) -> None:
    queue = CopyQueue(limits=SeedLimits())
    for number, with_zip in puts:
        queue.put(zip_key(number) if with_zip else mod_key(number), ANN, now=0.0, unix_time=NOON + number)
    queue.next(now=LIMITS.first_try_delay)  # a copy in progress is saved too
    other = CopyQueue(limits=SeedLimits())
    other.restore(queue.entries(), now=100.0)
    assert other.entries() == queue.entries()
    assert other.next_timer() == (100.0 + LIMITS.first_try_delay if puts else math.inf)
    copies = []
    while copy := other.next(now=100.0 + LIMITS.first_try_delay):
        copies.append(copy)
        other.done(copy, now=102.0)
    assert {copy.module for copy in copies} == {version(number) for number, _ in puts}
    assert {copy.module for copy in copies if copy.with_zip} == {version(n) for n, with_zip in puts if with_zip}


def test_restore_respects_the_queue_limit() -> None:
    queue = CopyQueue(limits=SeedLimits())
    entries = [(zip_key(number), NOON) for number in range(LIMITS.max_queued + 5)]
    queue.restore([*entries[:2], *entries], now=0.0)
    assert len(queue) == LIMITS.max_queued - 2
