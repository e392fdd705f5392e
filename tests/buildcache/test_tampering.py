"""A member lies about a package, or sends what it should not."""

from __future__ import annotations

import hashlib
import zlib

import attrs
import pytest
import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.buildcache.limits import CompiledLimits
from p2pmods.buildcache.server import Giving
from p2pmods.protocol.buildcache import WordsDiffer, join_words, split_words, word_of
from p2pmods.protocol.wire.codec import decode
from tests.buildcache.team import HIGH, LOW, SHARED, until

pytestmark = pytest.mark.go


@pytest.fixture
async def eve(office):
    machine = await office.machine("eve")
    await machine.compile_for_all()
    await machine.forge()
    return machine


async def test_the_first_machine_that_compiles_it_raises_the_alarm_on_all(office, eve):
    bob = await office.machine("bob")
    await bob.bring()
    assert bob.holds(b"forged high")
    assert await bob.alarms() == []
    cid = await office.machine("cid")
    await cid.compile_for_all()
    for machine in (cid, bob, eve):
        await until(machine.alarms)
        [alarm] = await machine.alarms()
        assert alarm["what"] == f"two teammates compiled {HIGH.path} differently"
        assert {one["by"] for one in alarm["facts"]["results"]} == {eve.id, cid.id}
        kept = machine.client.node.config.data / "evidence" / alarm["evidence"]
        assert sorted(b"forged high" in path.read_bytes() for path in kept.glob("*.a")) == [False, True]
        assert decode((kept / "words").read_bytes()).is_true()
    assert not bob.holds(b"forged high")
    assert (await bob.bring())["taken"] == 0
    assert await bob.build() == SHARED


async def test_members_are_trusted_again_once_the_alarm_is_cleared(office, eve):
    ann = await office.machine("ann")
    await ann.build()
    bob = await office.machine("bob")
    await ann.bring()
    await until(bob.alarms)
    await office.room.stop(eve.client)
    assert (await bob.bring())["taken"] == 0
    await bob.client.control("POST", "clear", {"alarms": [(await bob.alarms())[0]["id"]]})
    assert (await bob.bring())["taken"] == 3


async def test_who_hears_both_takes_nothing_of_either(office, eve):
    ann = await office.machine("ann")
    await ann.compile_for_all()
    bob = await office.machine("bob")
    assert (await bob.bring())["taken"] == 0
    await until(bob.alarms)


async def test_need_2_takes_only_what_two_compiled_alike(office, ann):
    eve = await office.machine("eve")
    (eve.project / "app.go").write_text(f'package app\nimport _ "{LOW.path}"\n')
    await eve.compile_for_all()
    await ann.forge()
    bob = await office.machine("bob", signers=[ann.id, eve.id], need=2)
    assert (await bob.bring())["taken"] == 2
    assert [sorted(by) for by in await bob.by(LOW.path)] == [sorted([ann.id, eve.id])]
    assert not bob.holds(b"forged high")
    await bob.compile_for_all()
    assert len(await bob.alarms()) == 1


async def test_only_signers_count(office, eve):
    ann = await office.machine("ann")
    bob = await office.machine("bob", signers=[ann.id])
    assert (await bob.bring())["taken"] == 0


@pytest.mark.limits(compiled=CompiledLimits(quiet=0.5))
async def test_a_quiet_machine_finds_the_lie_by_itself_though_the_liar_has_gone(office, eve):
    bob = await office.machine("bob")
    await bob.bring()
    await office.room.stop(eve.client)
    await until(bob.alarms)
    [alarm] = await bob.alarms()
    assert len(list((bob.client.node.config.data / "evidence" / alarm["evidence"]).glob("*.a"))) == 2
    assert await bob.by(HIGH.path) == []


async def test_a_forgery_under_the_honest_build_id_is_refused(office, ann):
    """Else what is compiled on top of it would have honest actions, and an honest machine's signature."""
    await ann.forge(LOW.path, with_true_id=False)
    bob = await office.machine("bob")
    await bob.bring()
    assert not bob.holds(b"forged low")


def restate(monkeypatch, machine, change):
    """The machine signs `change(all that it compiled)`, and gives whatever it has for those hashes."""
    words, rows = Giving._words, [machine.compiled(package) for package in (LOW.path, HIGH.path)]

    def other_words(self, mesh, call):
        assert words(self, mesh, call)
        return join_words(word_of(machine.client.node.key.private, change(*rows)))

    def package(_self, _mesh, call):
        content = machine.cache.read(next(row for row in rows if row.output == call.message.output))
        return zlib.compress(content, wbits=-15)

    monkeypatch.setattr(Giving, "_words", other_words)
    monkeypatch.setattr(Giving, "_package", package)


async def take_from_patched(office, name="bob"):
    """Ann's node starts anew, as handlers are bound at its start."""
    ann = office.machines[0]
    await office.room.stop(ann.client)
    ann.client = await office.room.start("ann")
    bob = await office.machine(name)
    return bob, (await bob.bring())["taken"]


@pytest.mark.parametrize(
    ("change", "taken"),
    [
        pytest.param(lambda low, high: [low, high], 2, id="true"),
        pytest.param(lambda low, high: [attrs.evolve(low, action=high.action)], 0, id="under another action"),
        pytest.param(lambda low, _: [attrs.evolve(low, size=2 << 30)], 0, id="2 GB"),
        pytest.param(lambda low, _: [attrs.evolve(low, size=low.size - 1)], 0, id="longer than said"),
        pytest.param(lambda low, _: [attrs.evolve(low, module="example.org/other@v1.0.0")], 0, id="not asked for"),
        pytest.param(lambda low, _: [attrs.evolve(low, variant=bytes(16))], 0, id="of another go"),
    ],
)
async def test_words_that_do_not_fit(office, ann, monkeypatch, change, taken):
    restate(monkeypatch, ann, change)
    assert (await take_from_patched(office))[1] == taken


@pytest.mark.parametrize("body", [b"\xff" * 100, zlib.compress(bytes(1 << 20), wbits=-15), bytes(20 << 20)], ids=len)
@pytest.mark.parametrize("answer", ["_words", "_package"])
async def test_bodies_that_are_none_or_too_long(office, ann, monkeypatch, answer, body):
    monkeypatch.setattr(Giving, answer, lambda *_: body)
    bob, taken = await take_from_patched(office)
    assert taken == 0
    assert await bob.build() == SHARED


@pytest.mark.parametrize("wrong", ["signature", "signer"])
async def test_nothing_is_taken_that_could_not_be_held_against_its_giver(office, ann, monkeypatch, wrong):
    words = Giving._words

    def unsigned(*asked):
        said = split_words(words(*asked))
        if wrong == "signer":
            return join_words(word_of(Ed25519PrivateKey.generate(), [word.compiled for word in said]))
        return join_words(attrs.evolve(word, signature=bytes(64)) for word in said)

    monkeypatch.setattr(Giving, "_words", unsigned)
    assert (await take_from_patched(office))[1] == 0


@pytest.mark.limits(compiled=CompiledLimits(notices=(0.001, 2), evidence=0.1))
async def test_a_member_raises_few_alarms_and_none_by_what_is_not_true(office, ann):
    bob = await office.machine("bob")
    honest = ann.compiled(HIGH.path)
    other = attrs.evolve(honest, output=hashlib.sha256(b"other").digest())

    def word(compiled):
        return word_of(Ed25519PrivateKey.generate(), [compiled])[0]

    untrue = [
        WordsDiffer(word(honest), word(honest)),
        WordsDiffer(word(honest), word(attrs.evolve(other, action=bytes(32)))),
        WordsDiffer(word(honest), attrs.evolve(word(other), node=ann.id)),
    ]
    for notice in [*untrue, *(WordsDiffer(word(honest), word(other)) for _ in range(10))]:
        await ann.client.node.mesh.links.notify(bob.id, notice)
        if notice is untrue[-1]:
            await bob.bring()
            assert await bob.alarms() == []
    await until(bob.alarms)
    await trio.lowlevel.checkpoint()
    await bob.bring()  # which waits its turn behind them
    assert len(await bob.alarms()) == 2
