"""The product's search in simulated teams: it finds any online holder, at a bounded cost and without long waits."""

from __future__ import annotations

import random
from functools import partial

import pytest
import trio

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.search.holders import SILENCE_TIMEOUT
from p2pmods.protocol.transfer.messages import BUSY, ZIP, GetByHash, GetManifest, WhichByHash
from simulations.large_team import DIGEST, Team, download_all, simulate
from tests.mesh.hostile_peer import never_responding
from tests.seeds import seeds

LIB = ModuleVersion("corp.example/lib", "v1.0.0")


def with_simulated_clock(*, teams):
    """Turn an async function of a nursery and a source of randomness into a test with a seed for each team."""

    def decorate(scenario):
        @pytest.mark.parametrize("seed", seeds(teams))
        def test(seed):
            simulate(partial(scenario, rng=random.Random(seed)))

        return test

    return decorate


@pytest.mark.slow
@with_simulated_clock(teams=2)
@pytest.mark.long
async def test_a_version_is_found_exactly_when_an_online_member_has_it(nursery, rng):
    team = Team(nursery, rng.choice([30, 120]), rng, firewalled=0.2, old=0.3)
    members = list(team.members.values())
    for member in rng.sample(members, 2):  # A leaf has three directors, so one of them is left.
        member.is_silent = True
    for member in members:
        member.has_catalogs = rng.random() < 0.5
    requesters = [member for member in members if not member.is_silent and not member.is_old]
    for number in range(6):
        module = ModuleVersion(LIB.path, f"v1.{number}.0")
        requester = rng.choice(requesters)
        holder = rng.choice([member for member in members if member is not requester])
        team.announced[module] = [member.node_id for member in rng.sample(members, 2)]  # Catalogs can be wrong.
        file = GetByHash(module.path, module.version, ZIP, DIGEST)
        for is_published in (False, True):
            holder.modules.update([module] * is_published)
            start = trio.current_time()
            found = {
                await requester.has_manifest(module),
                module.version in await requester.version_lists.ask(module.path),
                file.key in await requester.by_hash.locate([file]),
                await requester.fetch(file.key) is not None,
            }
            assert found == {is_published and not holder.is_silent}
            assert trio.current_time() - start < 10


@pytest.mark.slow
@with_simulated_clock(teams=1)
async def test_members_that_drop_packets_are_waited_for_only_once(nursery, rng):
    team = Team(nursery, 130, rng)
    requester, *others = team.members.values()
    for member in rng.sample(others, 20):
        member.is_silent = True
    for limit in (4, 1, 1):
        start = trio.current_time()
        assert not await requester.download(LIB)
        assert trio.current_time() - start < limit


@with_simulated_clock(teams=4)
async def test_members_that_fail_with_the_upstream_are_found_while_the_command_waits_for_other_things(nursery, rng):
    team = Team(nursery, rng.choice([4, 12]), rng)
    requester, holder, *others = team.members.values()
    holder.modules.add(LIB)
    silent = {member.node_id for member in rng.sample(others, 2)}
    for node in silent:
        team.members[node].is_silent = True
    nursery.start_soon(requester.holders.run)
    start = trio.current_time()
    requester.holders.check_teammates()
    await trio.sleep(rng.uniform(1, 2))
    assert requester.holders._bans.homes.banned(now=trio.current_time()) == silent
    assert await requester.version_lists.ask(LIB.path) == [LIB.version]
    for _ in range(5):
        assert await requester.version_lists.ask(LIB.path) == [LIB.version]
    assert trio.current_time() - start < SILENCE_TIMEOUT + 0.25


@with_simulated_clock(teams=4)
async def test_member_is_asked_again_as_soon_as_it_has_answered_a_check(nursery, rng):
    team = Team(nursery, 4, rng)
    requester, holder, *_ = team.members.values()
    holder.modules.add(LIB)

    wakes_at = trio.current_time() + rng.choice([1.5, 6])

    async def answer_late(call):
        await trio.sleep_until(wakes_at)
        await holder._send_inventory(call)

    holder.on(WhichByHash, answer_late)
    nursery.start_soon(requester.holders.run)
    requester.holders.check_teammates()
    await trio.sleep_until(wakes_at + 0.1)
    assert await requester.download(LIB)


@pytest.mark.slow
@with_simulated_clock(teams=1)
async def test_members_that_are_paused_or_have_a_hung_disk_are_waited_for_only_once(nursery, rng):
    team = Team(nursery, 40, rng, firewalled=0.3)
    requester, *others = team.members.values()
    for member in others[::2]:
        member.on(GetByHash, lambda call: call.refuse(BUSY, "uploads are paused"))
    for member in rng.sample(others, 8):
        member.on(GetManifest, never_responding)
    for limit in (12, 1, 1):
        start = trio.current_time()
        assert not await requester.download(LIB)
        assert trio.current_time() - start < limit


@pytest.mark.slow
@with_simulated_clock(teams=1)
async def test_missing_modules_share_their_connections_and_surveys(nursery, rng):
    team = Team(nursery, 110, rng)
    modules = [ModuleVersion(f"corp.example/m{number}", "v1.0.0") for number in range(20)]
    assert await download_all(rng.choice(list(team.members.values())), modules) == 0
    assert team.counts["connections"] <= len(team.view.directors)
    assert team.counts["requests"] < len(modules) * len(team.members)


@with_simulated_clock(teams=4)
async def test_a_holder_in_the_catalogs_is_found_without_asking_the_team(nursery, rng):
    team = Team(nursery, 200, rng)
    requester, holder = rng.sample(list(team.members.values()), 2)
    holder.modules.add(LIB)
    team.announced[LIB] = [holder.node_id]
    assert await requester.fetch(FileKey(LIB, FileKind.ZIP)) == holder.node_id
    assert team.counts["requests"] == 1


@with_simulated_clock(teams=4)
async def test_a_holder_on_the_lan_is_preferred_among_equals(nursery, rng):
    team = Team(nursery, 60, rng)
    requester = rng.choice(list(team.members.values()))
    neighbors = requester.holders.neighbors()
    others = sorted(set(team.members) - {requester.node_id, *neighbors} - requester.links)
    for number, (nodes, is_announced) in enumerate(
        [(others[:5], True), (neighbors[:5], False), (others[5:10], False)]
    ):
        module = ModuleVersion(LIB.path, f"v1.{number}.0")
        local = rng.choice(nodes)
        for node in nodes:
            team.members[node].modules.add(module)
            team.members[node].is_remote = node != local
        team.announced[module] = nodes if is_announced else []
        assert await requester.fetch(FileKey(module, FileKind.ZIP)) == local


@pytest.mark.slow
@with_simulated_clock(teams=4)
async def test_gossip_reaches_every_member_of_two_sites_that_are_linked_only_among_themselves(nursery, rng):
    team = Team(nursery, 200, rng)
    directors = [member for member in team.members.values() if member.node_id in team.view.directors]
    for member in directors:
        member.links = set(member.leaves)
    for site in (directors[:40], directors[40:]):
        for member in site:
            member.links.update(other.node_id for other in site if other is not member)
    told = [rng.choice(list(team.members))]
    for node in told:
        told.extend(set(team.members[node].holders.gossip_peers()).difference(told))
    assert set(told) == set(team.members)
