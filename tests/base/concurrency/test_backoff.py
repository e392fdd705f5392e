"""Work that keeps failing is retried less and less often, and its log stays short."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio
from structlog.testing import capture_logs

from p2pmods.base.concurrency.backoff import Backoff, FailureLog, Restarts, Retry

if TYPE_CHECKING:
    from trio.testing import MockClock


async def test_the_delay_doubles_up_to_a_limit_and_a_success_resets_it(autojump_clock: MockClock) -> None:
    retry = Retry("work", Backoff(1, 5))
    assert [retry.failed("no") for _ in range(5000)][:5] == [1, 2, 4, 5, 5]
    assert not retry.is_due
    await trio.sleep(5)
    assert retry.is_due
    retry.succeeded()
    assert retry.failed("no") == 1


async def test_persistent_failure_is_logged_at_growing_intervals_and_recovery_is_logged(
    autojump_clock: MockClock,
) -> None:
    failure_log = FailureLog("failed", "recovered")
    with capture_logs() as events:
        for _ in range(60):
            failure_log.failed("no")
            await trio.sleep(10)
        failure_log.succeeded()
        failure_log.succeeded()
    assert [event.get("failures", event["event"]) for event in events] == [1, 6, 12, 24, "recovered"]


async def test_alternating_failures_and_successes_do_not_flood_the_log(autojump_clock: MockClock) -> None:
    failure_log = FailureLog("failed", "recovered")
    with capture_logs() as events:
        for _ in range(100):
            failure_log.failed("no")
            failure_log.succeeded()
    assert [event["event"] for event in events] == ["failed", "recovered"]


async def test_long_run_resets_the_restart_delay(autojump_clock: MockClock) -> None:
    restarts = Restarts("task", Backoff(1, 100))
    with capture_logs() as events:
        for lifetime in (0, 0, 0, 101):
            await trio.sleep(lifetime)
            await restarts.wait()
    assert [event["retry_in_s"] for event in events] == [1, 2, 4, 1]
