"""A checksum lookup outlasts a rate limit if someone needs it, but no wait or backlog is unbounded."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from p2pmods.base.concurrency.waiting_clients import has_waiting_client
from p2pmods.base.errors import Unavailable
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.mesh.transfer.streaming_gate import StreamingGate
from p2pmods.proxy.fetch.limits import SearchLimits
from p2pmods.proxy.fetch.peers.client import MAX_DEFERRED_IN_MEMORY, MAX_DEFERRED_ON_DISK, PeerFetcher
from p2pmods.proxy.ingest.limits import ProofLimits
from p2pmods.proxy.ingest.prover import Prover
from p2pmods.proxy.ingest.spool import MAX_IN_MEMORY
from p2pmods.proxy.ingest.streaming_gate_lookups import StreamProver
from tests.world import WIDGET


@pytest.mark.parametrize("is_rate_limited", [True, False])
async def test_command_waits_for_a_rate_limit_but_not_for_an_outage(is_rate_limited):
    async def look_up():
        if not has_waiting_client():
            raise Unavailable("sum.example.org", "postponed")
        return "proof"

    prover = Mock(start=lambda _module: Mock(wait=look_up), _pacer=Mock(is_paused=is_rate_limited))
    if is_rate_limited:
        assert await Prover.prove_for_command(prover, WIDGET) == "proof"
    else:
        with pytest.raises(Unavailable):
            await Prover.prove_for_command(prover, WIDGET)


async def test_peer_waits_three_minutes_for_a_lookup_that_never_ends(autojump_clock, nursery):
    async def hang(*_):
        await trio.sleep_forever()

    queue = Mock(wait_burst_end=hang, prove_for_command=hang)
    prover = StreamProver(queue, nursery, queue=queue, limits=ProofLimits())
    gate = prover.gate_for_upstream(Mock(), FileKey(WIDGET, FileKind.ZIP))
    gate.note_waiter()
    with trio.fail_after(3600):
        assert not await gate.wait_decided()
    assert trio.current_time() == 180


@pytest.mark.parametrize(
    ("size", "limit"), [(MAX_IN_MEMORY, MAX_DEFERRED_IN_MEMORY), (MAX_IN_MEMORY + 1, MAX_DEFERRED_ON_DISK)]
)
async def test_leased_zip_beyond_the_backlog_is_verified_at_once_or_given_up(mock_clock, nursery, size, limit):
    limits, result, policy = SearchLimits(), Mock(size=size), Mock()
    fetcher = PeerFetcher(None, None, None, None, list, wait_resumed=None, activity=None, limits=limits)
    gates = [StreamingGate(WIDGET.path, policy, bool) for _ in range(limit + 1)]
    verdicts = []

    async def hold_lease(gate):
        verdicts.append(await fetcher.wait_verified(result, Mock(gate=gate)))

    for gate in gates:
        nursery.start_soon(hold_lease, gate)
        await wait_all_tasks_blocked()
    assert [gate.has_waiter() for gate in gates] == [False] * limit + [True]
    mock_clock.jump(limits.lease_proof_timeout)
    await wait_all_tasks_blocked()
    assert verdicts == [False]
