"""A claim carries out its state machine's latest decision, and cancels earlier ones."""

from __future__ import annotations

import math
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from p2pmods.base.errors import PeerError, Unavailable
from p2pmods.mesh.directory.zip_claim import ClaimDriver
from p2pmods.protocol.directory.actions import Ask, Tell
from p2pmods.protocol.directory.claimant import CancelTransfers, ClaimState, FetchFrom, GoUpstream
from p2pmods.protocol.directory.messages import Stop
from p2pmods.protocol.directory.slow_peer import SlowPeerLimits

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from trio.testing import MockClock

    from p2pmods.mesh.directory.zip_claim import ZipSource

FIRST, SECOND, ALONE = FetchFrom((), (b"1",)), FetchFrom((), (b"2",)), GoUpstream(None)
NOTICE = Tell("home", "notice")


class FakeMachine:
    """A fake state machine. `actions` has the prepared result of each method, and `calls` records the calls."""

    def __init__(self) -> None:
        self.held_lease = None
        self.calls: list[str] = []
        self.timer = math.inf
        self.actions: dict[str, list[Any]] = {}

    def __getattr__(self, name: str) -> Callable[..., list[Any]]:
        def method(*args: object, now: float | None = None, **_: object) -> list[Any]:
            self.calls.append(name)
            return self.actions.pop(name, [])

        return method

    def next_timer(self, *, now: float) -> float:
        timer, self.timer = self.timer, math.inf
        return timer


class FakeDirectory:
    """A fake directory that responds with `answer` and records notifications."""

    def __init__(self) -> None:
        self.notifications: list[object] = []
        self.requests: list[Ask] = []
        self.answer: object = None

    async def ask(self, ask: Ask) -> object:
        await trio.lowlevel.checkpoint()
        self.requests.append(ask)
        return self.answer

    def tell_soon(self, actions: Sequence[object]) -> None:
        self.notifications += [action for action in actions if isinstance(action, Tell)]


class ClaimHarness:
    """A running claim, and the sources that it has tried."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.machine, self.directory = FakeMachine(), FakeDirectory()
        self.claim = ClaimDriver("m@v1", self.machine, self.directory, nursery, SlowPeerLimits())  # type: ignore[arg-type]
        self.attempts: list[ZipSource] = []
        self.ended: list[ZipSource] = []
        self.nursery = nursery

    def run(self) -> None:
        self.nursery.start_soon(self.claim.run)

    async def obtain(self, outcomes: dict[bytes, object]) -> object:
        """Try sources until one succeeds.

        Each FetchFrom ends with the outcome for its record, or hangs if there is none. The upstream always succeeds.
        """
        while True:
            source = await self.claim.next_source()
            self.attempts.append(source)
            with self.claim.trying(source):
                try:
                    return await self._get(source, outcomes)
                finally:
                    self.ended.append(source)

    async def _get(self, source: ZipSource, outcomes: dict[bytes, object]) -> object:
        if isinstance(source, GoUpstream):
            return "upstream"
        assert isinstance(source, FetchFrom)
        outcome = outcomes.get(source.records[0])
        if isinstance(outcome, Exception):
            raise outcome
        if outcome is None:
            await trio.sleep_forever()
        return outcome


@pytest.fixture
async def case(nursery: trio.Nursery) -> ClaimHarness:
    return ClaimHarness(nursery)


async def test_first_decision_is_carried_out(autojump_clock: MockClock, case: ClaimHarness) -> None:
    case.machine.actions["handle_timer"] = [FIRST, NOTICE]
    case.run()
    assert await case.obtain({b"1": "the zip"}) == "the zip"
    assert case.attempts == [FIRST]
    assert case.directory.notifications == [NOTICE]


async def test_failed_source_leads_to_another_decision(autojump_clock: MockClock, case: ClaimHarness) -> None:
    case.machine.actions["handle_timer"] = [FIRST]
    case.machine.actions["lost"] = [SECOND]
    case.run()
    assert await case.obtain({b"1": PeerError("eve", "sent bad data"), b"2": "the zip"}) == "the zip"
    assert case.attempts == [FIRST, SECOND]
    assert case.machine.calls.count("lost") == 1


async def test_later_decision_cancels_the_download(autojump_clock: MockClock, case: ClaimHarness) -> None:
    case.machine.actions["handle_timer"] = [FIRST]
    case.run()
    case.machine.timer = trio.current_time() + 3

    async def decide_later() -> None:
        await wait_all_tasks_blocked()
        case.machine.actions["handle_timer"] = [ALONE]

    case.nursery.start_soon(decide_later)
    assert await case.obtain({}) == "upstream"
    assert case.attempts == [FIRST, ALONE]
    assert case.ended == [FIRST, ALONE]


async def test_latest_of_two_decisions_counts(autojump_clock: MockClock, case: ClaimHarness) -> None:
    case.machine.actions["handle_timer"] = [FIRST, SECOND]
    case.run()
    assert await case.obtain({b"2": "the zip"}) == "the zip"
    assert case.attempts == [SECOND]


async def test_cancel_transfers_cancels_the_download(autojump_clock: MockClock, case: ClaimHarness) -> None:
    case.machine.actions["handle_timer"] = [FIRST]
    case.run()

    async def move() -> None:
        await wait_all_tasks_blocked()
        case.machine.actions["network_changed"] = [NOTICE, CancelTransfers()]
        case.claim.on_network_changed()
        await wait_all_tasks_blocked()
        assert case.ended == [FIRST]
        case.machine.actions["stopped"] = [ALONE]
        case.claim.on_stop("home", Stop(bytes(16), bytes(16), None, None))

    case.nursery.start_soon(move)
    assert await case.obtain({}) == "upstream"
    assert case.attempts == [FIRST, ALONE]
    assert case.directory.notifications == [NOTICE]


async def test_cancel_transfers_drops_a_pending_decision(autojump_clock: MockClock, case: ClaimHarness) -> None:
    case.machine.actions["network_changed"] = [FIRST, CancelTransfers()]
    case.claim.on_network_changed()
    case.machine.actions["handle_timer"] = [ALONE]
    case.run()
    assert await case.obtain({}) == "upstream"
    assert case.attempts == [ALONE]


async def test_polling_checks_the_timers_early(autojump_clock: MockClock, case: ClaimHarness) -> None:
    case.run()

    async def poll_later() -> None:
        await wait_all_tasks_blocked()
        case.machine.actions["handle_timer"] = [ALONE]
        case.claim.wake()

    case.nursery.start_soon(poll_later)
    with trio.fail_after(1):
        assert await case.obtain({}) == "upstream"


async def test_other_errors_are_final(autojump_clock: MockClock, case: ClaimHarness) -> None:
    case.machine.actions["handle_timer"] = [FIRST]
    case.run()
    with pytest.raises(Unavailable):
        await case.obtain({b"1": Unavailable("upstream", "gone")})
    assert "lost" not in case.machine.calls


@pytest.mark.parametrize(("answer", "event"), [("an answer", "answered"), (None, "unanswered")])
async def test_requests_are_sent_and_responses_returned(case: ClaimHarness, answer: object, event: str) -> None:
    case.machine.actions["handle_timer"] = [Ask(7, "home", "claim", 1.0)]
    case.machine.actions[event] = [FIRST]
    case.directory.answer = answer
    case.run()
    assert await case.obtain({b"1": "the zip"}) == "the zip"
    assert [ask.ask_id for ask in case.directory.requests] == [7]


async def test_timer_is_updated_by_events(autojump_clock: MockClock, case: ClaimHarness) -> None:
    case.machine.actions["handle_timer"] = [NOTICE]
    case.machine.timer = trio.current_time() + 100
    case.run()
    await wait_all_tasks_blocked()
    start = trio.current_time()
    case.machine.actions["wake"] = [NOTICE]
    case.machine.actions["handle_timer"] = [FIRST]
    case.claim.on_resume()
    assert await case.obtain({b"1": "the zip"}) == "the zip"
    assert trio.current_time() - start < 100


async def test_end_of_a_claim_is_reported_once(autojump_clock: MockClock, case: ClaimHarness) -> None:
    case.machine.actions["failed"] = [NOTICE]
    case.claim.leave()
    case.claim.leave()
    assert case.directory.notifications == [NOTICE]
    assert case.machine.calls == ["failed"]


async def test_finished_claim_is_not_reported_as_failed(autojump_clock: MockClock, case: ClaimHarness) -> None:
    case.machine.actions["finished"] = [NOTICE]
    case.claim.finished(None)
    case.claim.leave()
    assert case.machine.calls == ["finished"]
    assert case.directory.notifications == [NOTICE]


async def test_nothing_starts_after_the_end(autojump_clock: MockClock, case: ClaimHarness) -> None:
    case.claim.finished(None)
    case.machine.actions["wake"] = [Ask(1, "home", "claim", 1.0), NOTICE, FIRST]
    case.claim.on_resume()
    await wait_all_tasks_blocked()
    assert case.directory.requests == []
    assert case.directory.notifications == []


async def test_bytes_and_stops_reach_the_machine(autojump_clock: MockClock, case: ClaimHarness) -> None:
    case.claim.received(10)
    case.claim.progress(20, 20, 0)
    case.claim.on_stop("home", "stop")  # type: ignore[arg-type]
    assert case.machine.calls == ["received", "progress", "stopped"]


async def test_failure_of_a_replaced_source_is_not_blamed_on_the_next() -> None:
    first, second, lost = FetchFrom((), (b"first",)), FetchFrom((), (b"second",)), []
    machine = SimpleNamespace(lost=lambda now: lost.append(now) or [])
    claim = ClaimDriver("m", machine, SimpleNamespace(tell_soon=lambda _: None), None, SlowPeerLimits())
    claim._carry_out([first])
    with claim.trying(await claim.next_source()):
        claim._carry_out([second])
        raise PeerError("", "gone")
    assert lost == []
    with claim.trying(await claim.next_source()):
        raise PeerError("", "gone")
    assert len(lost) == 1


@pytest.mark.parametrize("is_due", [True, False])
async def test_progress_runs_the_timers_only_if_one_has_become_due(nursery: trio.Nursery, is_due: bool) -> None:
    harness = ClaimHarness(nursery)
    harness.run()
    await wait_all_tasks_blocked()
    harness.machine.actions["handle_timer"] = [NOTICE]
    harness.machine.timer = trio.current_time() if is_due else math.inf
    harness.claim.progress(1 << 20, 1 << 20, 0.0)
    await wait_all_tasks_blocked()
    assert harness.directory.notifications == [NOTICE] * is_due


@pytest.mark.parametrize(("state", "timers"), [(ClaimState.RECEIVING, 1), (ClaimState.FETCHING, 2)])
async def test_own_lag_postpones_a_complaint_but_not_a_renewal(autojump_clock, case, state, timers):
    case.machine.state, case.machine.timer = state, trio.current_time() + 3
    case.run()
    for _ in range(10):
        await trio.sleep(0.01)
        autojump_clock.jump(0.5)
    assert case.machine.calls.count("handle_timer") == timers
    await trio.sleep(4)
    assert case.machine.calls.count("handle_timer") == 2
