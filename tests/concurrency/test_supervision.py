"""A fault fails one piece of work, is logged with its place, and is survived."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import pytest
import trio

from p2pmods.concurrency.singleflight import Singleflight
from p2pmods.concurrency.supervision import AGAIN_AFTER, Tasks, border, call_soon, open_tasks, supervised
from p2pmods.errors import StoreError
from p2pmods.fetch.peers import client
from p2pmods.gomod.info import parse_info
from p2pmods.ingest.prover import Proofs
from p2pmods.mesh.directory.replicate import Replication
from p2pmods.mesh.directory.zip_claim import OpenClaims
from p2pmods.mesh.discovery.discovery import Discovery
from p2pmods.mesh.discovery.network_watch import MachineWatch
from p2pmods.mesh.limits import MeshLimits, SwarmLimits
from p2pmods.mesh.membership.roles import RoleDriver
from p2pmods.mesh.membership.swim_driver import SwimDriver
from p2pmods.mesh.upload_policy import UploadPolicy
from p2pmods.protocol.directory.adverts import Advertiser
from p2pmods.protocol.directory.home import LeaseHome
from p2pmods.protocol.membership.machine import Membership
from p2pmods.protocol.membership.messages import TableDigests
from p2pmods.protocol.roles.machine import Roles
from p2pmods.store.store import Store
from tests.mesh.test_two_nodes import download
from tests.world import open_room, wait_met, wait_offered

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.world import World


async def test_background_work_that_fails_is_begun_again(
    autojump_clock: trio.testing.MockClock, faults: list[str]
) -> None:
    begun: list[float] = []

    async def work(*, task_status: trio.TaskStatus[None]) -> None:
        begun.append(trio.current_time())
        if len(begun) < 3:
            raise RuntimeError("a fault of ours")
        task_status.started()

    async with trio.open_nursery() as nursery:
        await nursery.start(supervised, "work", work)
    assert [round(at - begun[0]) for at in begun] == [0, AGAIN_AFTER, 3 * AGAIN_AFTER]
    assert "internal error in work: a fault of ours" in faults[0]


async def test_a_task_that_fails_ends_no_other(faults: list[str]) -> None:
    done = []

    async def fail(error: Exception) -> None:
        raise error

    async with open_tasks() as tasks:
        for error in (ValueError("one"), ExceptionGroup("", [KeyError("two")]), MemoryError()):
            tasks.start_soon(fail, error)
        await trio.testing.wait_all_tasks_blocked()
        done.append(1)
    assert done
    assert len(faults) == 2  # of two from the same line one is logged


async def test_a_fault_beside_a_cancellation_ends_alone(faults: list[str]) -> None:
    async def fail_when_cancelled() -> None:
        try:
            await trio.sleep_forever()
        finally:
            raise ValueError("a fault of ours")

    async def wait_for_both() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.sleep_forever)
            nursery.start_soon(fail_when_cancelled)

    with trio.CancelScope() as scope:
        async with open_tasks() as tasks:
            tasks.start_soon(wait_for_both)
            await trio.testing.wait_all_tasks_blocked()
            scope.cancel()
    assert scope.cancelled_caught
    assert len(faults) == 1


@pytest.mark.parametrize("error", [KeyboardInterrupt(), SystemExit(3)])
def test_what_is_no_fault_passes(error: BaseException) -> None:
    with pytest.raises(type(error)), border("work"):
        raise error
    with pytest.raises(BaseExceptionGroup) as caught, border("work", lambda _fault: None):
        raise BaseExceptionGroup("", [ValueError("a fault of ours"), error])
    assert caught.value.exceptions == (error,)


async def test_a_call_from_a_thread_that_fails_ends_nothing(faults: list[str]) -> None:
    token, done = trio.lowlevel.current_trio_token(), trio.Event()

    def fail() -> None:
        raise ValueError("a fault of ours")

    await trio.to_thread.run_sync(call_soon, token, fail)
    await trio.to_thread.run_sync(call_soon, token, done.set)
    await done.wait()
    assert len(faults) == 1


def test_a_fault_is_logged_with_its_innermost_line_of_p2pmods_and_once(faults: list[str]) -> None:
    for _ in range(3):
        with border("reading"):
            parse_info(None)  # type: ignore[arg-type]
    assert len(faults) == 1
    assert re.search(r"^internal error in reading: .* \(gomod/info\.py:\d+\)$", faults[0])


@pytest.mark.parametrize("error", [StoreError("expected"), RuntimeError("a fault of ours")])
async def test_shared_work_that_fails_fails_its_waiters_and_not_the_node(error: Exception, faults: list[str]) -> None:
    async def make() -> int:
        await trio.lowlevel.checkpoint()
        raise error

    async with trio.open_nursery() as nursery:
        sharing: Singleflight[int] = Singleflight(Tasks(nursery), StoreError)
        for _ in range(2):
            with pytest.raises(type(error), match=str(error)):
                await sharing.get("key", make)
        assert len(sharing) == 0
    assert len(faults) == isinstance(error, RuntimeError)


async def test_what_one_waiter_does_not_wait_for_the_others_still_get() -> None:
    done = trio.Event()

    async def make() -> int:
        await done.wait()
        return 42

    async with open_tasks() as tasks:
        sharing: Singleflight[int] = Singleflight(tasks, StoreError)
        with trio.move_on_after(0):
            await sharing.get("key", make)
        work = sharing.start("key", make)
        assert not work.is_done
        done.set()
        assert await work.wait() == 42


async def test_work_that_fails_after_its_answer_fails_nobody(faults: list[str]) -> None:
    go_on = trio.Event()

    async def work(*, task_status: trio.TaskStatus[int]) -> None:
        task_status.started(42)
        await go_on.wait()
        raise RuntimeError("a fault of ours")

    async with open_tasks() as tasks:
        assert await tasks.start(work) == 42
        go_on.set()
    assert len(faults) == 1


async def test_work_that_fails_before_its_answer_fails_who_waits_for_it() -> None:
    async def work(*, task_status: trio.TaskStatus[int]) -> None:
        await trio.lowlevel.checkpoint()
        raise StoreError("no room")

    async with open_tasks() as tasks:
        with pytest.raises(StoreError, match="no room"):
            await tasks.start(work)


# What runs for as long as the node does, and what each message, datagram and file goes through.
FAULTY: Final = (
    (Advertiser, "due"),
    (Discovery, "_dial_all"),
    (LeaseHome, "handle_timer"),
    (MachineWatch, "_check_interfaces"),
    (Membership, "handle_timer"),
    (Membership, "receive_datagram"),
    (Membership, "receive_request"),
    (Roles, "heard"),
    (Proofs, "_round"),
    (Replication, "seeds"),
    (RoleDriver, "run"),
    (Store, "look_at_disk"),
    (SwimDriver, "_act"),
    (SwimDriver, "_send"),
    (UploadPolicy, "look"),
)


def _failing(work: Callable[..., object], times: int) -> tuple[Callable[..., object], list[object]]:
    """`work` that raises at its first calls, and a list that is empty once it has."""
    left: list[object] = [None] * times

    def fail(*args: object, **named: object) -> object:
        if left:
            left.pop()
            raise ValueError("a fault of ours")
        return work(*args, **named)

    return fail, left


@pytest.mark.limits(mesh=MeshLimits(swarms=SwarmLimits(again_after=0.0)))
async def test_a_fault_in_the_mesh_ends_neither_the_node_nor_its_mesh(
    world: World, monkeypatch: pytest.MonkeyPatch, faults: list[str]
) -> None:
    monkeypatch.setattr("p2pmods.concurrency.supervision.AGAIN_AFTER", 0.0)
    world.publish()
    async with open_room(world) as room:
        ann = await room.start("ann")
        await download(ann)
        await ann.wait_proven()
        left = {}
        with monkeypatch.context() as faulty:
            for owner, name in FAULTY:
                failing, left[f"{owner.__name__}.{name}"] = _failing(getattr(owner, name), 2)
                faulty.setattr(owner, name, failing)
            bob = await room.start("bob", ann)
            with trio.move_on_after(20):
                while any(left.values()):  # some begin after a while
                    if bob.node.mesh is not None:
                        bob.node.mesh.links.notify_nowait(ann.node_id, TableDigests(bytes(512), 0))
                    await trio.sleep(0.02)
            assert [name for name, times in left.items() if times] == []
        await wait_met(ann, bob)
        # After so many faults either may take the other for a bad home for a while.
        assert (await download(bob))["zip"] in ("peer", "upstream")
    assert faults


@pytest.mark.parametrize("name", ["take_peer_small", "take_peer_zip", "claim"])
async def test_a_fault_over_what_a_peer_sends_stops_no_build(
    world: World, monkeypatch: pytest.MonkeyPatch, faults: list[str], name: str
) -> None:
    world.publish()
    async with open_room(world) as room:
        ann = await room.start("ann")
        await download(ann)
        await ann.wait_proven()
        bob = await room.start("bob", ann)
        await wait_met(ann, bob)
        await wait_offered(bob)
        owner = OpenClaims if name == "claim" else client
        failing, _ = _failing(getattr(owner, name), 100)
        monkeypatch.setattr(owner, name, failing)
        found = await download(bob)
        assert found["mod" if name == "take_peer_small" else "zip"] == "upstream"
    assert faults
