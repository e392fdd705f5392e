"""A race returns the first result of its staggered attempts and closes the others."""

from __future__ import annotations

import pytest
import trio

from p2pmods.base.concurrency.race import Attempt, NoResult, race, race_outcomes
from p2pmods.base.concurrency.request_context import fail_fast, is_command_offline, is_fail_fast, offline_command
from p2pmods.base.concurrency.supervision import open_tasks


@pytest.mark.quick
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_result_is_closed_if_the_caller_is_canceled_while_other_attempts_finish(is_cancelled: bool) -> None:
    closed: list[str] = []
    caller = trio.CancelScope()

    async def succeed() -> str:
        return "first"

    async def end_slowly() -> str:
        try:
            await trio.sleep_forever()
        finally:
            if is_cancelled:
                caller.cancel()
        raise AssertionError

    result = None
    with caller:
        result = await race([Attempt(end_slowly, 0), Attempt(succeed, 0)], close=closed.append)
    assert (result, closed) == ((None, ["first"]) if is_cancelled else ("first", []))


def after(seconds, outcome, *args, **kwargs):
    async def call():
        await trio.sleep(seconds)
        if isinstance(outcome, type):
            raise outcome
        return outcome

    return Attempt(call, *args, **kwargs)


RACES = {
    "None is a result": ([after(1, None), after(1, "b")], None, 1),
    "no attempts": ([], NoResult, 0),
    "no attempt has a result": ([after(1, NoResult), after(1, NoResult)], NoResult, 2),
    "no head start waits for the first": ([after(9, "a"), after(1, "b")], "a", 9),
    "second wins after the head start": ([after(9, "a", 2), after(1, "b")], "b", 3),
    "first wins after the head start": ([after(3, "a", 2), after(9, "b")], "a", 3),
    "failure starts the next at once": ([after(1, OSError, 5), after(1, "b")], "b", 2),
    "no result waits for running attempts": ([after(9, OSError, 2), after(1, NoResult), after(1, "c")], "c", 10),
    "last error is raised": ([after(9, TimeoutError, 2), after(1, OSError)], TimeoutError, 9),
    "final error ends the race": ([after(3, OSError, 2, final_errors=OSError), after(9, "b")], OSError, 3),
    "unexpected error ends the race": ([after(1, ValueError), after(1, "b")], ValueError, 1),
    "head starts add up": ([after(9, "a", 2), after(9, "b", 2), after(1, "c")], "c", 5),
    "earlier failure keeps the next one's head start": (
        [after(3, OSError, 2), after(9, "b", 2), after(1, "c")],
        "c",
        5,
    ),
    "later failure starts the next at once": ([after(9, "a", 2), after(1, OSError, 5), after(1, "c")], "c", 4),
    "later unexpected error ends the race": (
        [after(9, "a", 2), after(1, ValueError, 5), after(1, "c")],
        ValueError,
        3,
    ),
    "only attempt outlasts its head start": ([after(9, "a", 2)], "a", 9),
}


@pytest.mark.parametrize(("attempts", "outcome", "seconds"), RACES.values(), ids=RACES)
async def test_race_outcome_and_duration(autojump_clock, attempts, outcome, seconds):
    try:
        found = await race(attempts, recoverable=OSError)
    except (OSError, ValueError, NoResult) as error:
        found = type(error)
    assert (found, trio.current_time()) == (outcome, seconds)


FIRST, SECOND = OSError("first"), OSError("second")
OUTCOMES = {
    "None is no result": ([after(1, None), after(1, "b")], "b", 2),
    "no attempt has anything": ([after(1, None), after(1, None)], None, 2),
    "failure starts the next at once": ([after(1, FIRST, 5), after(1, "b")], "b", 2),
    "raised failure starts the next at once": ([after(1, OSError, 5), after(1, "b")], "b", 2),
    "last failure is returned": ([after(9, FIRST, 2), after(1, SECOND), after(1, None)], FIRST, 10),
    "final failure ends the race": ([after(3, FIRST, 2, final_errors=OSError), after(9, "b")], FIRST, 3),
}


@pytest.mark.parametrize(("attempts", "outcome", "seconds"), OUTCOMES.values(), ids=OUTCOMES)
async def test_race_of_attempts_that_return_outcomes(autojump_clock, attempts, outcome, seconds):
    assert (await race_outcomes(attempts, OSError), trio.current_time()) == (outcome, seconds)


async def test_an_unexpected_error_is_not_an_outcome(autojump_clock):
    with pytest.raises(KeyError):
        await race_outcomes([after(1, KeyError), after(1, "b")], OSError)


async def test_background_attempt_continues_after_losing(autojump_clock):
    async with open_tasks() as tasks:
        assert await race([after(9, "a", 2, background=tasks), after(1, "b")]) == "b"
        assert trio.current_time() == 3
    assert trio.current_time() == 9


async def test_concurrent_races_each_keep_their_own_head_start(autojump_clock):
    finished = {}

    async def run(delay, head_start):
        await trio.sleep(delay)
        await race([after(6, "a", head_start), after(1, "b")])
        finished[delay] = trio.current_time()

    async with trio.open_nursery() as nursery:
        for delay, head_start in [(0, 9), (1, 3), (2, 1), (8, 2), (20, 1)]:
            nursery.start_soon(run, delay, head_start)
    assert finished == {0: 6, 1: 5, 2: 4, 8: 11, 20: 22}


async def test_later_attempt_has_the_context_of_the_caller_and_not_of_a_slow_attempt(autojump_clock):
    async def slow():
        with fail_fast():
            await trio.sleep_forever()

    async def context():
        return is_command_offline(), is_fail_fast()

    with offline_command(True):
        assert await race([Attempt(slow, 1), Attempt(context)]) == (True, False)
