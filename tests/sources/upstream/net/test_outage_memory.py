"""What the node remembers of an outage saves time, but does not change the result of a command.

The real client and probes run in virtual time, against a host whose condition changes at random.
"""

from __future__ import annotations

import math
from contextlib import suppress
from random import Random

import pytest
import trio

from p2pmods.base.concurrency.request_context import fail_fast
from p2pmods.base.concurrency.waiting_clients import client_waits
from p2pmods.sources.upstream.errors import Unreachable, UpstreamNotFound
from p2pmods.sources.upstream.limits import ResourceKind, UpstreamLimits
from p2pmods.sources.upstream.net.circuit_breaker import SILENCE_TIMEOUT, HostReachability
from p2pmods.sources.upstream.net.streams import ConnectFailed
from p2pmods.sources.upstream.prefix_search import LIST, PrefixSearch
from p2pmods.sources.upstream.proxy.client import ProxyClient
from p2pmods.sources.upstream.proxy.outage_probe import OutageProbe
from tests.privacy import allow_all
from tests.seeds import seeds
from tests.sources.upstream.world import WIDGET, upstream

URL, OTHER_URL = "http://proxy.invalid", "http://other.invalid"
HAS_COPY, HAS_OLD_ANSWER, HAS_NOTHING = 0.0, SILENCE_TIMEOUT, math.inf
GO_TIMEOUT = 30.0


class ClientOfFickleHost(ProxyClient):
    """The host at URL drops packets until `back_at`, and then refuses or takes `delay` seconds to connect."""

    def __init__(self):
        super().__init__(
            HostReachability(),
            limits=UpstreamLimits(),
            clearance=allow_all,
            environ={},
            netrc={},
            random_fraction=lambda: 0,
        )
        self.exchanges.run = self._exchange
        self.back_at = -math.inf
        self.delay = 0.05
        self.refuses = False
        self.unanswered_since = math.inf

    async def _exchange(self, request, shortcut=None):
        if request.url.host == "other.invalid":
            if "missing" in request.path:
                raise UpstreamNotFound(OTHER_URL, "not found")
            return
        watchdog = self.host_checker.watchdog(request.url)

        async def connect():
            self.unanswered_since = min(self.unanswered_since, trio.current_time())
            started = trio.current_time()
            while (reply_at := max(started, self.back_at) + self.delay) > trio.current_time():  # noqa: ASYNC110
                await trio.sleep_until(reply_at)
            self.unanswered_since = math.inf
            if self.refuses:
                raise ConnectFailed("connection refused") from ConnectionRefusedError()
            watchdog.step_done()

        await watchdog.watch(connect)

    async def command(self, timeout, requests=1):
        """Return whether the host answered, and how long the command took."""
        started = trio.current_time()
        is_answered = False
        for _ in range(requests):
            with client_waits(started_at=started), fail_fast(timeout), suppress(Unreachable):
                await self.get(URL, "x/@v/list", ResourceKind.LIST)
                is_answered = True
        return is_answered, trio.current_time() - started


@pytest.mark.parametrize("seed", seeds(6))
async def test_command_gets_the_answer_that_go_alone_would_get(autojump_clock, seed, nursery):
    rng, host = Random(seed), ClientOfFickleHost()
    await nursery.start(OutageProbe(host, rng.random).run)
    for _ in range(25):
        await trio.sleep(rng.choice([0.01, 0.01, 1, 4, 12]))
        gap = rng.choice([0, 0, 0, 5, 17, 25, 40])
        host.back_at = trio.current_time() + gap
        host.refuses = rng.random() < 0.2
        host.delay = 0.01 if host.refuses else rng.choice([0.05, rng.uniform(1, 9)])
        go_succeeds = not host.refuses and gap + host.delay < GO_TIMEOUT
        timeout = rng.choice([HAS_COPY, HAS_OLD_ANSWER, HAS_NOTHING])
        is_answered, waited = await host.command(timeout)
        if timeout == HAS_COPY:
            assert waited < 5.5
        elif timeout == HAS_NOTHING:
            assert is_answered or not go_succeeds
        else:
            assert waited < 10.5
            is_silent = trio.current_time() - host.unanswered_since > 9.99 and gap + host.delay > 0.1
            assert is_answered or not go_succeeds or is_silent, (gap, host.delay, waited)


async def test_only_the_first_command_waits_for_the_newest_version_while_the_outage_is_being_observed(
    autojump_clock, nursery
):
    host = ClientOfFickleHost()
    host.back_at = math.inf
    await nursery.start(OutageProbe(host).run)
    assert await host.command(HAS_OLD_ANSWER, requests=50) == (False, pytest.approx(10))
    for pause in (0.01, 15, 200):
        await trio.sleep(pause)
        assert (await host.command(HAS_OLD_ANSWER, requests=50))[1] < 1
        assert (await host.command(HAS_COPY, requests=50))[1] < 1
    assert await host.command(HAS_NOTHING, requests=50) == (False, pytest.approx(GO_TIMEOUT))
    await trio.sleep(3600)
    host.back_at, host.delay = 0, 4
    assert await host.command(HAS_OLD_ANSWER) == (True, pytest.approx(4))


async def test_prefix_probe_does_not_return_to_a_silent_proxy_if_the_next_one_has_the_module(autojump_clock):
    host = ClientOfFickleHost()
    host.back_at = math.inf
    both, package = upstream(f"{URL}|{OTHER_URL}", host), f"{WIDGET.path}/missing"
    probing = PrefixSearch([package]).probing(package, LIST, None, is_package=None)
    with client_waits(), probing, trio.fail_after(11), pytest.raises(UpstreamNotFound):
        await both.fetch_list(package)


@pytest.mark.parametrize("timeout", [HAS_OLD_ANSWER, HAS_NOTHING])
@pytest.mark.parametrize("refuses", [False, True])
async def test_dead_proxy_before_a_pipe_does_not_hide_the_next_one(autojump_clock, timeout, refuses):
    host = ClientOfFickleHost()
    host.refuses, host.back_at = refuses, 0 if refuses else math.inf
    both, started = upstream(f"{URL}|{OTHER_URL}", host), trio.current_time()
    for _ in range(3):
        with client_waits(), fail_fast(timeout):
            assert (await both.fetch_list(WIDGET.path))[1].id == OTHER_URL
    assert trio.current_time() - started < 11
    host.refuses, host.back_at = False, trio.current_time() + 25
    with client_waits():
        assert (await both.fetch_list("example.com/missing"))[1].id == URL
