"""An internal error fails one unit of work and is logged with its location, and the node keeps running."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import pytest
import trio

from p2pmods.base.concurrency.singleflight import Singleflight
from p2pmods.base.concurrency.supervision import (
    RESTART_DELAY,
    Tasks,
    call_soon,
    error_boundary,
    open_tasks,
    supervised,
)
from p2pmods.base.errors import StoreError
from p2pmods.config.settings.network_policy import NetworkPolicy
from p2pmods.go.gomod.info import parse_info
from p2pmods.mesh.directory.seed_requests import SeedRequests
from p2pmods.mesh.directory.zip_claim import OpenClaims
from p2pmods.mesh.discovery.discovery import Discovery
from p2pmods.mesh.discovery.network_watch import MachineWatch
from p2pmods.mesh.limits import MeshLimits, SwarmLimits
from p2pmods.mesh.membership.roles_driver import RoleDriver
from p2pmods.mesh.membership.swim_driver import SwimDriver
from p2pmods.protocol.directory.advertiser import Advertiser
from p2pmods.protocol.directory.home import LeaseHome
from p2pmods.protocol.membership.machine import Membership
from p2pmods.protocol.membership.messages import TableDigests
from p2pmods.protocol.roles.machine import Roles
from p2pmods.proxy.fetch.peers import client
from p2pmods.proxy.ingest.prover import Prover
from p2pmods.store.store import Store
from tests.mesh.downloads import download
from tests.world import open_cluster, wait_offered, wait_until_connected

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.world import World


async def test_failed_background_task_is_restarted_with_backoff(
    autojump_clock: trio.testing.MockClock, internal_errors: list[str]
) -> None:
    start_times: list[float] = []

    async def work(*, task_status: trio.TaskStatus[None]) -> None:
        start_times.append(trio.current_time())
        if len(start_times) < 3:
            raise RuntimeError("simulated bug")
        task_status.started()

    async with trio.open_nursery() as nursery:
        await nursery.start(supervised, "work", work)
    assert [round(at - start_times[0]) for at in start_times] == [0, RESTART_DELAY, 3 * RESTART_DELAY]
    assert "internal error in work: simulated bug" in internal_errors[0]


async def test_failing_task_does_not_cancel_the_others(internal_errors: list[str]) -> None:
    done = []

    async def fail(error: Exception) -> None:
        raise error

    async with open_tasks() as tasks:
        for error in (ValueError("one"), ExceptionGroup("", [KeyError("two")]), MemoryError()):
            tasks.start_soon(fail, error)
        await trio.testing.wait_all_tasks_blocked()
        done.append(1)
    assert done
    assert len(internal_errors) == 2  # two errors come from the same line, and only one of them is logged


async def test_error_grouped_with_a_cancellation_is_caught_and_the_cancellation_propagates(
    internal_errors: list[str],
) -> None:
    async def fail_when_cancelled() -> None:
        try:
            await trio.sleep_forever()
        finally:
            raise ValueError("simulated bug")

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
    assert len(internal_errors) == 1


@pytest.mark.parametrize("error", [KeyboardInterrupt(), SystemExit(3)])
def test_keyboard_interrupt_and_system_exit_propagate(error: BaseException) -> None:
    with pytest.raises(type(error)), error_boundary("work"):
        raise error
    with pytest.raises(BaseExceptionGroup) as caught, error_boundary("work", lambda _fault: None):
        raise BaseExceptionGroup("", [ValueError("simulated bug"), error])
    assert caught.value.exceptions == (error,)


async def test_failing_callback_from_a_thread_is_contained(internal_errors: list[str]) -> None:
    token, done = trio.lowlevel.current_trio_token(), trio.Event()

    def fail() -> None:
        raise ValueError("simulated bug")

    await trio.to_thread.run_sync(call_soon, token, fail)
    await trio.to_thread.run_sync(call_soon, token, done.set)
    await done.wait()
    assert len(internal_errors) == 1


def test_internal_error_is_logged_once_with_its_innermost_p2pmods_line(internal_errors: list[str]) -> None:
    for _ in range(3):
        with error_boundary("reading"):
            parse_info(None)  # type: ignore[arg-type]
    assert len(internal_errors) == 1
    assert re.search(r"^internal error in reading: .* \(go/gomod/info\.py:\d+\)$", internal_errors[0])


@pytest.mark.parametrize("error", [StoreError("expected"), RuntimeError("simulated bug")])
async def test_failed_shared_work_fails_its_waiters_but_not_the_node(
    error: Exception, internal_errors: list[str]
) -> None:
    async def make() -> int:
        await trio.lowlevel.checkpoint()
        raise error

    async with trio.open_nursery() as nursery:
        singleflight: Singleflight[int] = Singleflight(Tasks(nursery), StoreError)
        for _ in range(2):
            with pytest.raises(type(error), match=str(error)):
                await singleflight.get("key", make)
        assert len(singleflight) == 0
    assert len(internal_errors) == isinstance(error, RuntimeError)


async def test_shared_work_continues_after_a_waiter_is_canceled() -> None:
    done = trio.Event()

    async def make() -> int:
        await done.wait()
        return 42

    async with open_tasks() as tasks:
        singleflight: Singleflight[int] = Singleflight(tasks, StoreError)
        with trio.move_on_after(0):
            await singleflight.get("key", make)
        work = singleflight.start("key", make)
        assert not work.is_done
        done.set()
        assert await work.wait() == 42


async def test_error_after_started_is_only_logged(internal_errors: list[str]) -> None:
    proceed = trio.Event()

    async def work(*, task_status: trio.TaskStatus[int]) -> None:
        task_status.started(42)
        await proceed.wait()
        raise RuntimeError("simulated bug")

    async with open_tasks() as tasks:
        assert await tasks.start(work) == 42
        proceed.set()
    assert len(internal_errors) == 1


async def test_error_before_started_propagates_to_the_caller() -> None:
    async def work(*, task_status: trio.TaskStatus[int]) -> None:
        await trio.lowlevel.checkpoint()
        raise StoreError("disk full")

    async with open_tasks() as tasks:
        with pytest.raises(StoreError, match="disk full"):
            await tasks.start(work)


# The long-running loops of a node, and the methods that every message, datagram and file passes through.
FAULTY: Final = (
    (Advertiser, "due"),
    (Discovery, "_dial_all"),
    (LeaseHome, "handle_timer"),
    (MachineWatch, "_check_interfaces"),
    (Membership, "handle_timer"),
    (Membership, "receive_datagram"),
    (Membership, "receive_request"),
    (Roles, "apply_events"),
    (Prover, "_run_round"),
    (SeedRequests, "seeds"),
    (RoleDriver, "run"),
    (Store, "check_disk"),
    (SwimDriver, "_act"),
    (SwimDriver, "_send"),
    (NetworkPolicy, "check"),
)


def _failing(work: Callable[..., object], times: int) -> tuple[Callable[..., object], list[object]]:
    """Return a wrapper of `work` whose first `times` calls raise, and a list that is empty once they all have."""
    remaining: list[object] = [None] * times

    def fail(*args: object, **kwargs: object) -> object:
        if remaining:
            remaining.pop()
            raise ValueError("simulated bug")
        return work(*args, **kwargs)

    return fail, remaining


@pytest.mark.slow
@pytest.mark.limits(mesh=MeshLimits(swarms=SwarmLimits(restart_delay=0.0)))
async def test_internal_error_in_the_mesh_stops_neither_the_node_nor_the_mesh(
    world: World, monkeypatch: pytest.MonkeyPatch, internal_errors: list[str]
) -> None:
    monkeypatch.setattr("p2pmods.base.concurrency.supervision.RESTART_DELAY", 0.0)
    world.publish()
    async with open_cluster(world) as cluster:
        ann = await cluster.start("ann")
        await download(ann)
        await ann.wait_proven()
        remaining = {}
        with monkeypatch.context() as faulty:
            for owner, name in FAULTY:
                failing, remaining[f"{owner.__name__}.{name}"] = _failing(getattr(owner, name), 2)
                faulty.setattr(owner, name, failing)
            bob = await cluster.start("bob", ann)
            with trio.move_on_after(20):
                while any(remaining.values()):  # some begin after a while
                    if bob.node.mesh is not None:
                        bob.node.mesh.links.notify_nowait(ann.node_id, TableDigests(bytes(512), 0))
                    await trio.sleep(0.02)
            assert [name for name, times in remaining.items() if times] == []
        await wait_until_connected(ann, bob)
        # After so many errors, either node may have temporarily banned the other as a home.
        assert (await download(bob))["zip"] in ("peer", "upstream")
    assert internal_errors


@pytest.mark.slow
@pytest.mark.parametrize("name", ["ingest_peer_metadata", "ingest_peer_zip", "claim"])
async def test_internal_error_while_handling_peer_data_does_not_fail_the_build(
    world: World, monkeypatch: pytest.MonkeyPatch, internal_errors: list[str], name: str
) -> None:
    world.publish()
    async with open_cluster(world) as cluster:
        ann = await cluster.start("ann")
        await download(ann)
        await ann.wait_proven()
        bob = await cluster.start("bob", ann)
        await wait_until_connected(ann, bob)
        await wait_offered(bob)
        owner = OpenClaims if name == "claim" else client
        failing, _ = _failing(getattr(owner, name), 100)
        monkeypatch.setattr(owner, name, failing)
        found = await download(bob)
        assert found["mod" if name == "ingest_peer_metadata" else "zip"] == "upstream"
    assert internal_errors
