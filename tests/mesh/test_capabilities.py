"""A claim reports whether the node can currently download on behalf of its peers."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from p2pmods.protocol.directory.messages import CAPTIVE, FAILING, HAS_SUMDB, PROXY, UPLOADS, Claim, FetchYourself
from simulations import upstream_faults as faults
from tests.mesh.hostile_peer import replying
from tests.mesh.limits import QUICK_FAILURE

if TYPE_CHECKING:
    from p2pmods.protocol.directory.messages import Capabilities
    from tests.mesh.hostile_pair import HostilePair

pytestmark = pytest.mark.slow


async def claimed_capabilities(pair: HostilePair, answer: int) -> Capabilities:
    """Request the next zip, expect the HTTP status `answer`, and return the capabilities in Ann's claim."""
    module = pair.next_version()
    assert (await pair.ann.file(module, "zip")).status_code == answer
    claims = [message for message in pair.eve.received if isinstance(message, Claim)]
    return claims[-1].capabilities


@QUICK_FAILURE
async def test_claim_reports_no_upstream_until_it_works_again(pair: HostilePair) -> None:
    pair.eve.handlers[Claim] = replying(FetchYourself(0))
    capabilities = await claimed_capabilities(pair, 200)
    assert (capabilities.upstream, capabilities.flags, capabilities.is_capable) == (PROXY, HAS_SUMDB | UPLOADS, True)
    pair.world.upstream.fault("/", faults.login_page())
    await claimed_capabilities(pair, 404)
    behind_portal = await claimed_capabilities(pair, 404)
    assert behind_portal.flags & CAPTIVE
    assert not behind_portal.is_capable  # No home grants it a lease.
    pair.world.upstream.clear_faults()
    pair.ann.node.upstream.network_changed()
    assert not (await claimed_capabilities(pair, 200)).flags & (CAPTIVE | FAILING)
