"""Where all answers are late a node waits longer, instead of asking ever more nodes. For dead ones it does not."""

from __future__ import annotations

import pytest
import trio

from p2pmods.errors import PeerRefused, PeerSilent
from p2pmods.mesh.links.adaptive_timeout import PROMPT, RECENT, SLOWEST, Pace
from p2pmods.mesh.links.dialer import HEAD_START
from p2pmods.protocol.wire import mux
from tests.mesh.world import Echo, Unheard, ask, world


@pytest.mark.parametrize(
    ("took", "stretch"),
    [
        ([], 1),
        ([0.001, 0.002], 1),
        ([0.001, 0.002, 9], 1),
        ([0.001] * 100 + [1, 1], 1 / PROMPT),
        ([1] * 100 + [0.001, 0.001], 1),
        ([900] * 3, SLOWEST / PROMPT),
    ],
)
def test_two_of_the_last_three_answers_set_the_pace_for_a_while(took, stretch):
    pace = Pace()
    for seconds in took:
        pace.answered(asked=-seconds, now=0)
    assert pace.stretch(now=RECENT) == stretch
    assert pace.stretch(now=RECENT + 1) == 1


def answer_when(links, event):
    async def answer(call):
        await event.wait()
        await call.reply(call.message)

    links.on(Unheard, answer)


async def test_an_answer_that_nobody_waits_for_any_more_makes_the_next_question_wait_longer(tmp_path):
    async with world(tmp_path) as w:
        ann, bob, is_late = await w.start(), await w.start(), trio.Event()
        answer_when(bob, is_late)
        await ask(ann, bob)
        with pytest.raises(PeerSilent):
            await ann.ask(bob.node_id, Unheard(), 2 * PROMPT)
        assert ann.pace.stretch(now=trio.current_time()) == 1  # it might be dead
        is_late.set()
        while not ann.pace.usual(now=trio.current_time()):  # noqa: ASYNC110 - nobody is told
            await trio.sleep(0.01)
        assert ann.pace.stretch(now=trio.current_time()) >= 2


async def test_a_question_under_way_waits_longer_when_others_are_answered_late(tmp_path, nursery):
    async with world(tmp_path) as w:
        ann, bob, is_late = await w.start(), await w.start(), trio.Event()
        answer_when(bob, is_late)

        async def jam():
            ann.pace.answered(asked=trio.current_time() - SLOWEST, now=trio.current_time())
            await trio.sleep(0.7)
            is_late.set()

        nursery.start_soon(jam)
        assert await ann.ask(bob.node_id, Unheard(), 0.5) == Unheard()


async def test_a_question_gets_its_answer_or_the_refusal(tmp_path):
    async with world(tmp_path) as w:
        ann, bob = await w.start(), await w.start()
        assert await ann.ask(bob.node_id, Echo("hello"), 30) == Echo("hello")
        with pytest.raises(PeerRefused):
            await ann.ask(bob.node_id, Unheard(), 30)


@pytest.mark.parametrize("is_jammed", [False, True])
async def test_a_dial_that_is_as_slow_as_everything_else_needs_no_introduction(tmp_path, is_jammed):
    async with world(tmp_path) as w:
        ann, bob, introduced = await w.start(), await w.start(), trio.Event()

        async def check_slowly(_endpoint):
            with trio.move_on_after(2 * HEAD_START if is_jammed else 20):
                await introduced.wait()
            return True

        async def introduce(_node):
            introduced.set()

        ann.may_dial, ann.introduce = check_slowly, introduce
        ann.pace.answered(asked=trio.current_time() - SLOWEST * is_jammed, now=trio.current_time())
        await ask(ann, bob)
        assert introduced.is_set() != is_jammed


async def test_a_link_is_not_given_up_for_a_ping_that_is_as_slow_as_everything_else(tmp_path, monkeypatch):
    async with world(tmp_path) as w:
        ann, bob = await w.start(), await w.start()
        await ask(ann, bob)
        monkeypatch.setattr(mux, "EAGER_IDLE", 0.0)
        monkeypatch.setattr(mux, "EAGER_PATIENCE", 1.0)
        ann.pace.answered(asked=trio.current_time() - SLOWEST, now=trio.current_time())
        theirs = bob.table.find(ann.node_id)
        theirs._is_blocked = True
        w.nursery.start_soon(ask, ann, bob)
        await trio.sleep(1.3)
        assert ann.is_linked(bob.node_id)
