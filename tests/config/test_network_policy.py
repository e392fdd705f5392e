"""The table of the network policy agrees with the manual's sentences, in every state and after any history."""

from __future__ import annotations

import itertools
import random
from types import SimpleNamespace

import pytest
import trio

from p2pmods.config.settings.network_policy import DISK_CHECK_INTERVAL, NetworkPolicy, Purpose
from tests.config.conditions import set_conditions


def promised(*, has_limit, is_paused, is_metered, charge, is_full):
    """Return the purposes that the manual allows."""
    uploads = {Purpose.UPLOAD, Purpose.TEAMMATE_COMMAND}
    allowed = set(Purpose)
    if is_paused:
        allowed -= {*uploads, Purpose.BUCKET_UPLOAD}
    if is_metered:  # It downloads only what is requested, and uploads only if `upload_limit` is set.
        allowed &= {Purpose.LINK, *(uploads if has_limit else ())}
    if charge in range(50) and not has_limit:
        allowed.discard(Purpose.UPLOAD)
    if Purpose.UPLOAD not in allowed:  # Background downloads stop together with uploads.
        allowed -= {Purpose.COPY, Purpose.PROBE, Purpose.FETCH_FOR_PEER}
    if is_full:
        allowed -= {Purpose.COPY, Purpose.PREFETCH, Purpose.FETCH_FOR_GUEST, Purpose.LINK}
    return allowed


@pytest.mark.parametrize("has_limit", [False, True])
@pytest.mark.parametrize("setting", [None, False, True])
async def test_every_state_allows_what_the_manual_promises(autojump_clock, has_limit, setting):
    disk = SimpleNamespace(reason=None)
    network = NetworkPolicy(has_upload_limit=has_limit, metered=setting, full_reason=lambda: disk.reason)
    states = list(itertools.product([False, True], [None, False, True], [None, 0, 49, 50], [None, "full"]))
    random.Random(f"{has_limit}{setting}").shuffle(states)

    def uploads():
        return network.allows(Purpose.UPLOAD), network.allows(Purpose.TEAMMATE_COMMAND)

    told = [uploads()]
    with network.on_change.subscribed(lambda: told.append(uploads())):
        for is_paused, detected, charge, reason in states:
            disk.reason = reason
            network.set_paused(is_paused)
            await set_conditions(network, charge=charge, metered=detected)
            await trio.sleep(DISK_CHECK_INTERVAL)
            is_metered = detected if setting is None else setting
            assert {purpose for purpose in Purpose if await network.may_download(purpose)} == promised(
                has_limit=has_limit, is_paused=is_paused, is_metered=is_metered, charge=charge, is_full=reason
            )
            assert told[-1] == uploads()


async def test_nothing_is_downloaded_before_the_connection_has_been_checked(autojump_clock):
    with pytest.raises(trio.TooSlowError), trio.fail_after(3600):
        await NetworkPolicy(metered=None).may_download(Purpose.PREFETCH)


async def test_work_is_canceled_only_by_a_condition_that_forbids_it():
    network, steps = NetworkPolicy(metered=None), []
    await set_conditions(network)

    async def work():
        for metered in (False, True):
            await set_conditions(network, charge=10, metered=metered)
            await trio.lowlevel.checkpoint()
            steps.append(metered)
        return "done"

    for _ in range(2):  # The second time, it does not start.
        assert (await network.while_allowed(Purpose.BACKGROUND, work), steps) == (None, [False])
    assert await network.while_allowed(Purpose.LINK, work) == "done"
