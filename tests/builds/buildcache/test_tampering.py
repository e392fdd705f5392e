"""A malicious teammate attests to a forged package, or sends invalid responses."""

from __future__ import annotations

import hashlib
import zlib

import attrs
import pytest
import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.builds.buildcache.limits import BuildCacheLimits
from p2pmods.builds.buildcache.server import BuildCacheServer
from p2pmods.protocol.buildcache import AttestationConflict, pack_attestations, sign_attestations, unpack_attestations
from p2pmods.protocol.wire.codec import decode
from tests.builds.buildcache.team import HIGH, LOW, SHARED, wait_for_go

pytestmark = pytest.mark.go


@pytest.fixture
async def eve(team):
    machine = await team.machine("eve")
    await machine.compile_and_offer()
    await machine.forge()
    return machine


async def test_first_machine_to_compile_a_forged_package_raises_the_alarm_everywhere(team, eve):
    bob = await team.machine("bob")
    await bob.get_build()
    assert bob.cache_contains(b"forged high")
    assert await bob.alarms() == []
    cid = await team.machine("cid")
    await cid.compile_and_offer()
    for machine in (cid, bob, eve):
        await wait_for_go(machine.alarms)
        [alarm] = await machine.alarms()
        assert alarm["what"] == f"two teammates compiled {HIGH.path} differently"
        assert {result["by"] for result in alarm["facts"]["results"]} == {eve.id, cid.id}
        evidence = machine.client.node.config.data / "evidence" / alarm["evidence"]
        assert sorted(b"forged high" in path.read_bytes() for path in evidence.glob("*.a")) == [False, True]
        assert decode((evidence / "words").read_bytes()).is_valid()
    assert not bob.cache_contains(b"forged high")
    assert (await bob.get_build())["taken"] == 0
    assert await bob.build() == SHARED


async def test_teammates_are_trusted_again_once_the_alarm_is_cleared(team, eve):
    ann = await team.machine("ann")
    await ann.build()
    bob = await team.machine("bob")
    await ann.get_build()
    await wait_for_go(bob.alarms)
    await team.cluster.stop(eve.client)
    assert (await bob.get_build())["taken"] == 0
    await bob.client.control("POST", "clear", {"alarms": [(await bob.alarms())[0]["id"]]})
    assert (await bob.get_build())["taken"] == 3


async def test_nothing_is_downloaded_from_two_teammates_that_conflict(team, eve):
    ann = await team.machine("ann")
    await ann.compile_and_offer()
    bob = await team.machine("bob")
    assert (await bob.get_build())["taken"] == 0
    await wait_for_go(bob.alarms)


async def test_need_2_downloads_only_packages_with_two_matching_attestations(team, ann):
    eve = await team.machine("eve")
    (eve.project / "app.go").write_text(f'package app\nimport _ "{LOW.path}"\n')
    await eve.compile_and_offer()
    await ann.forge()
    bob = await team.machine("bob", signers=[ann.id, eve.id], need=2)
    assert (await bob.get_build())["taken"] == 2
    assert [sorted(by) for by in await bob.signers(LOW.path)] == [sorted([ann.id, eve.id])]
    assert not bob.cache_contains(b"forged high")
    await bob.compile_and_offer()
    assert len(await bob.alarms()) == 1


async def test_only_configured_signers_are_trusted(team, eve):
    ann = await team.machine("ann")
    bob = await team.machine("bob", signers=[ann.id])
    assert (await bob.get_build())["taken"] == 0


@pytest.mark.limits(build_cache=BuildCacheLimits(spot_check_delay=0.5))
async def test_spot_check_detects_a_forgery_after_its_signer_has_left(team, eve):
    bob = await team.machine("bob")
    await bob.get_build()
    await team.cluster.stop(eve.client)
    await wait_for_go(bob.alarms)
    [alarm] = await bob.alarms()
    assert len(list((bob.client.node.config.data / "evidence" / alarm["evidence"]).glob("*.a"))) == 2
    assert await bob.signers(HIGH.path) == []


async def test_forged_archive_with_the_genuine_build_id_is_rejected(team, ann):
    """Otherwise packages compiled on top of it would get genuine action IDs and an honest machine's signature."""
    await ann.forge(LOW.path, with_valid_id=False)
    bob = await team.machine("bob")
    await bob.get_build()
    assert not bob.cache_contains(b"forged low")


def patch_attestations(monkeypatch, machine, change):
    """Make `machine` attest to `change(low, high)`, and serve whatever archives it has for those hashes."""
    original, rows = (
        BuildCacheServer._read_attestations,
        [machine.compiled(package) for package in (LOW.path, HIGH.path)],
    )

    def patched_attestations(self, mesh, call):
        assert original(self, mesh, call)
        return pack_attestations(sign_attestations(machine.client.node.key.private, change(*rows)))

    def package(_self, _mesh, call):
        content = machine.cache.read(next(row for row in rows if row.output == call.message.output))
        return zlib.compress(content, wbits=-15)

    monkeypatch.setattr(BuildCacheServer, "_read_attestations", patched_attestations)
    monkeypatch.setattr(BuildCacheServer, "_read_package", package)


async def download_from_patched(team, name="bob"):
    """Restart Ann's node so that it binds the patched handlers, then let a new machine download from it."""
    ann = team.machines[0]
    await team.cluster.stop(ann.client)
    ann.client = await team.cluster.start("ann")
    bob = await team.machine(name)
    return bob, (await bob.get_build())["taken"]


@pytest.mark.parametrize(
    ("change", "taken"),
    [
        pytest.param(lambda low, high: [low, high], 2, id="true"),
        pytest.param(lambda low, high: [attrs.evolve(low, action=high.action)], 0, id="under another action"),
        pytest.param(lambda low, _: [attrs.evolve(low, size=2 << 30)], 0, id="2 GB"),
        pytest.param(lambda low, _: [attrs.evolve(low, size=low.size - 1)], 0, id="longer than attested"),
        pytest.param(
            lambda low, _: [attrs.evolve(low, module="example.org/other@v1.0.0")], 0, id="unrequested module"
        ),
        pytest.param(lambda low, _: [attrs.evolve(low, variant=bytes(16))], 0, id="different build variant"),
    ],
)
async def test_attestations_that_do_not_match_are_ignored(team, ann, monkeypatch, change, taken):
    patch_attestations(monkeypatch, ann, change)
    assert (await download_from_patched(team))[1] == taken


@pytest.mark.parametrize("body", [b"\xff" * 100, zlib.compress(bytes(1 << 20), wbits=-15), bytes(20 << 20)], ids=len)
@pytest.mark.parametrize("handler", ["_read_attestations", "_read_package"])
async def test_malformed_and_oversize_bodies_are_rejected(team, ann, monkeypatch, handler, body):
    monkeypatch.setattr(BuildCacheServer, handler, lambda *_: body)
    bob, taken = await download_from_patched(team)
    assert taken == 0
    assert await bob.build() == SHARED


@pytest.mark.parametrize("wrong", ["signature", "signer"])
async def test_attestation_without_the_providers_valid_signature_is_ignored(team, ann, monkeypatch, wrong):
    original = BuildCacheServer._read_attestations

    def unsigned(*arguments):
        attestations = unpack_attestations(original(*arguments))
        if wrong == "signer":
            return pack_attestations(
                sign_attestations(
                    Ed25519PrivateKey.generate(), [attestation.compiled for attestation in attestations]
                )
            )
        return pack_attestations(attrs.evolve(attestation, signature=bytes(64)) for attestation in attestations)

    monkeypatch.setattr(BuildCacheServer, "_read_attestations", unsigned)
    assert (await download_from_patched(team))[1] == 0


@pytest.mark.limits(build_cache=BuildCacheLimits(report_rate_limit_per_peer=(0.001, 2), evidence_timeout=0.1))
async def test_conflict_reports_are_rate_limited_and_invalid_ones_are_ignored(team, ann):
    bob = await team.machine("bob")
    honest = ann.compiled(HIGH.path)
    other = attrs.evolve(honest, output=hashlib.sha256(b"other").digest())

    def attest(compiled):
        return sign_attestations(Ed25519PrivateKey.generate(), [compiled])[0]

    invalid = [
        AttestationConflict(attest(honest), attest(honest)),
        AttestationConflict(attest(honest), attest(attrs.evolve(other, action=bytes(32)))),
        AttestationConflict(attest(honest), attrs.evolve(attest(other), node=ann.id)),
    ]
    for report in [*invalid, *(AttestationConflict(attest(honest), attest(other)) for _ in range(10))]:
        await ann.client.node.mesh.links.notify(bob.id, report)
        if report is invalid[-1]:
            await bob.get_build()
            assert await bob.alarms() == []
    await wait_for_go(bob.alarms)
    await trio.lowlevel.checkpoint()
    await bob.get_build()  # This queues behind the conflict reports.
    assert len(await bob.alarms()) == 2
