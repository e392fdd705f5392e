"""Claims report the node's current ability to fetch for others."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.protocol.directory.messages import CAPTIVE, DATABASE, FAILING, PROXY, UPLOADS, Alone, Claim
from p2pmods.testing import upstream_faults as faults
from tests.mesh.hostile_peer import replying

if TYPE_CHECKING:
    from p2pmods.protocol.directory.messages import Ability
    from tests.mesh.hostile_setup import Scene


async def claimed(scene: Scene, answer: int) -> Ability:
    """The ability in Ann's claim for the next version, when the upstream answers for its zip with this status."""
    module = scene.next_version()
    assert (await scene.ann.file(module, "zip")).status_code == answer
    claims = [message for message in scene.eve.heard if isinstance(message, Claim)]
    return claims[-1].ability


async def test_claim_reports_no_upstream_until_it_works_again(scene: Scene) -> None:
    scene.eve.answers[Claim] = replying(Alone(0))
    able = await claimed(scene, 200)
    assert (able.upstream, able.flags, able.is_capable) == (PROXY, DATABASE | UPLOADS, True)
    scene.world.upstream.fault("/", faults.login_page())
    await claimed(scene, 404)
    behind = await claimed(scene, 404)
    assert behind.flags & CAPTIVE
    assert not behind.is_capable  # no home grants it a lease
    scene.world.upstream.behave()
    scene.ann.node.upstream.network_changed()
    assert not (await claimed(scene, 200)).flags & (CAPTIVE | FAILING)
