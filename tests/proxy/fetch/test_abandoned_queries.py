"""A query that got an old answer is finished once its host replies, and shows how slow that host is."""

from __future__ import annotations

import weakref
from types import SimpleNamespace

import pytest
import trio

from p2pmods.base.concurrency.waiting_clients import client_waits
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.proxy.fetch.abandoned_queries import MAX_QUERIES, AbandonedQueries
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment, client_env_for

HOST, PATH = "git.example.com:22", "git.example.com/lib"


async def abandon(*, replies_after=5, takes=0, route_afterward="direct", count=1):
    """Return the tokens with which queries were repeated, and how long the next command waits for the host."""
    breakers, tokens, routes = HostReachability(), [], {PATH: "direct"}

    async def repeat():
        assert not client_env_for(PATH).reachability.begin_attempt(PATH, now=trio.current_time())
        await trio.sleep(takes)
        tokens.append(client_env_for(PATH).environ["TOKEN"])

    breakers.mark_unresponsive(HOST, started=trio.current_time())
    async with trio.open_nursery() as nursery:
        queries = AbandonedQueries(breakers, SimpleNamespace(route=routes.get), nursery)
        with client_waits(client_env=ClientEnvironment({"TOKEN": "ann"}, Patterns(PATH)), started_at=0):
            client_env_for(PATH).reachability.mark_unresponsive(PATH, started=0, waited=10)
            credentials = weakref.ref(client_env_for(PATH))
            for number in [*range(count), 0]:
                queries.finish(PATH, f"branch{number}", HOST, repeat)
        routes[PATH] = route_afterward
        await trio.sleep(replies_after)
        breakers.succeeded(HOST, now=trio.current_time())
    assert credentials() is None
    return tokens, breakers.silence_timeout("route git.example.com:443")


@pytest.mark.parametrize(("takes", "timeout"), [(1, 10), (12, 15), (100, 30)])
async def test_query_is_repeated_once_and_only_a_slow_host_gets_more_time(autojump_clock, takes, timeout):
    assert await abandon(takes=takes) == (["ann"], pytest.approx(timeout))


async def test_query_is_dropped_if_the_host_stays_silent(autojump_clock):
    assert await abandon(replies_after=60) == ([], 10)


async def test_query_is_dropped_if_its_path_would_now_go_to_a_proxy(autojump_clock):
    assert await abandon(route_afterward="proxy") == ([], 10)


async def test_queries_are_bounded(autojump_clock):
    tokens, _ = await abandon(count=10 * MAX_QUERIES)
    assert len(tokens) == MAX_QUERIES
