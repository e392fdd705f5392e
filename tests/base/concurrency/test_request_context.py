"""The request context decides which requests share work, and follows a request into that work."""

from __future__ import annotations

from contextlib import nullcontext
from typing import TYPE_CHECKING

import pytest
import trio

from p2pmods.base.concurrency.request_context import (
    FetchPurpose,
    RequestContext,
    current_context,
    fail_fast,
    working_for,
)
from p2pmods.base.concurrency.singleflight import ModuleSingleflight, Singleflight
from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.base.concurrency.waiting_clients import client_waits, has_waiting_client
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment

if TYPE_CHECKING:
    from typing import Any

PRIVATE, PUBLIC = "corp.example/lib", "example.com/lib"
ANN, BOB = (ClientEnvironment({}, Patterns("corp.example")) for _ in range(2))


@pytest.mark.parametrize(
    ("path", "second", "is_fail_fast", "expected_calls"),
    [
        (PRIVATE, {"client_env": ANN}, False, 1),
        (PRIVATE, {"client_env": BOB}, False, 2),
        (PRIVATE, {}, False, 2),
        (PUBLIC, {"client_env": BOB}, False, 1),
        (PUBLIC, {"uses_reserve": True}, False, 1),
        (PUBLIC, {"is_offline": True}, False, 2),
        (PUBLIC, {}, True, 2),
        (None, {"client_env": BOB}, False, 1),
        (None, {"is_offline": True}, False, 2),
        (None, {}, True, 2),
    ],
)
async def test_which_requests_share_work(
    path: str | None,
    second: dict[str, Any],
    is_fail_fast: bool,
    expected_calls: int,
    autojump_clock: trio.testing.MockClock,
) -> None:
    calls = 0

    async def work() -> None:
        nonlocal calls
        calls += 1
        await trio.sleep(1)

    async def request(options: dict[str, Any], is_fail_fast: bool) -> None:
        with client_waits(**options), fail_fast() if is_fail_fast else nullcontext():
            await (plain.get("key", work) if path is None else by_module.get(path, "key", work))

    async with open_tasks() as tasks:
        plain, by_module = Singleflight[None](tasks, ()), ModuleSingleflight[None](tasks, ())
        tasks.start_soon(request, {"client_env": ANN}, False)
        tasks.start_soon(request, second, is_fail_fast)
    assert calls == expected_calls


async def test_shared_work_inherits_the_context_and_blocks_restore_it() -> None:
    async def work() -> tuple[object, ...]:
        context = current_context()
        options = context.is_offline, context.uses_reserve, context.fail_fast_timeout
        return *options, context.client_env_for(PRIVATE), has_waiting_client()

    async with open_tasks() as tasks:
        with client_waits(is_offline=True, uses_reserve=True, client_env=ANN), fail_fast(2):
            seen = await ModuleSingleflight[tuple[object, ...]](tasks, ()).get(PRIVATE, "key", work)
    assert seen == (True, True, 2, ANN, True)
    assert current_context() == RequestContext()


def test_nested_work_never_gains_rights():
    with working_for(FetchPurpose.BACKGROUND), working_for(FetchPurpose.COMMAND):
        assert current_context().purpose is FetchPurpose.BACKGROUND
