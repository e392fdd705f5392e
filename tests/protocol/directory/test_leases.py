"""Tests of who gets a lease, and of what forged or invalid messages cost in upstream downloads and time."""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING

import pytest

from p2pmods.protocol.directory.lease import sign_lease
from p2pmods.protocol.directory.messages import (
    DONE,
    FAILED,
    FAILING,
    HAS_SUMDB,
    LEFT,
    ORIGIN,
    PROXY,
    STOPPED,
    UPLOADS,
    ActiveDownload,
    Capabilities,
    FetchYourself,
    Grant,
    LookupReply,
    Provider,
    Providers,
    Release,
    Renew,
    Stop,
    Wait,
)
from simulations.virtual.directory_cluster import CAN_VERIFY, MODULE, DirectoryCluster
from tests.protocol.directory.parts import (
    ANN,
    BOB,
    DAN,
    EVE,
    FAY,
    FIRST,
    KEY,
    SECOND,
    THIRD,
    changed,
    holding_for,
    make_claim,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.protocol.directory.messages import SignedLease
    from simulations.virtual.directory_node import ClusterMember

UPSTREAM_DURATION = 10.0  # seconds to download a zip from the upstream
NO_DELAY = pytest.approx(UPSTREAM_DURATION, abs=0.5)  # nobody waited for anything but that download
HOMES = (FIRST, SECOND, THIRD)
TOKEN = b"t" * 16


@pytest.fixture
def cluster() -> DirectoryCluster:
    cluster = DirectoryCluster(8)
    cluster.upstream_duration, cluster.directors = UPSTREAM_DURATION, frozenset(node.id for node in HOMES)
    cluster.publish_views()
    return cluster


def get(cluster: DirectoryCluster, *nodes: ClusterMember, module: str = MODULE) -> float:
    """Have the nodes claim the zip in quick succession, and return the seconds until all have it."""
    started = cluster.network.now
    begin(cluster, *nodes, module=module)
    cluster.network.run_until(lambda: all(has(cluster, node, module) for node in nodes), within=200)
    return cluster.network.now - started


def begin(cluster: DirectoryCluster, *nodes: ClusterMember, module: str = MODULE) -> None:
    for node in nodes:
        cluster.want([node.id], module)
        cluster.network.run(0.02)


def has(cluster: DirectoryCluster, node: ClusterMember, module: str = MODULE) -> bool:
    return cluster.downloads(module)[node.id].got == cluster.size


def lease_of(cluster: DirectoryCluster, node: ClusterMember) -> SignedLease:
    held = cluster.downloads()[node.id].claimant.owned_lease
    assert held is not None
    return held.terms


def tell_homes(cluster: DirectoryCluster, sender: ClusterMember, message: object) -> None:
    for home in HOMES:
        cluster.send(sender.id, home.id, message)
    cluster.network.run(0.01)


def make_unresponsive(cluster: DirectoryCluster, node: ClusterMember) -> None:
    cluster.link_breaks_after = 60
    cluster.network.crash(node.id)


def other_module_with_same_home(cluster: DirectoryCluster) -> str:
    """Return another module that has the same first home."""
    return next(name for n in count() if cluster.homes(name := f"a.com/m{n}@v1.0.0")[0] == FIRST.id)


def copies_for_two(cluster: DirectoryCluster, first: ClusterMember, module: str = MODULE) -> int:
    """Have `first` and then Fay get the zip. Return 1 if `first` downloaded it for both, and 2 otherwise."""
    before = cluster.copies()
    get(cluster, first, FAY, module=module)
    return cluster.copies() - before


# Who becomes the fetcher.


@pytest.mark.parametrize(
    ("capabilities", "copies"),
    [
        (CAN_VERIFY, 1),
        (Capabilities(0, HAS_SUMDB | UPLOADS, None), 2),
        (Capabilities(PROXY, HAS_SUMDB | UPLOADS | FAILING, None), 2),
        (Capabilities(PROXY, HAS_SUMDB | UPLOADS | FAILING, 40), 1),
    ],
    ids=["able", "without an upstream", "never delivered", "may recover"],
)
def test_nobody_waits_for_a_node_that_cannot_fetch(
    cluster: DirectoryCluster, capabilities: Capabilities, copies: int
) -> None:
    cluster.member(ANN.id).ability = capabilities
    assert copies_for_two(cluster, ANN) == copies


@pytest.mark.parametrize(("later", "copies"), [(11, 2), (71, 1)])
def test_fetcher_that_vanished_gets_no_lease_for_a_minute(cluster: DirectoryCluster, later: int, copies: int) -> None:
    begin(cluster, ANN)
    cluster.network.crash(ANN.id)
    cluster.network.restart(ANN.id)
    cluster.network.run(later)
    assert copies_for_two(cluster, ANN, other_module_with_same_home(cluster)) == copies


@pytest.mark.parametrize(("how", "copies"), [(FAILED, 2), (STOPPED, 1), (LEFT, 1)])
def test_only_a_failure_counts_against_a_fetcher_and_only_for_that_zip(
    cluster: DirectoryCluster, how: int, copies: int
) -> None:
    begin(cluster, ANN)
    tell_homes(cluster, ANN, Release(KEY, lease_of(cluster, ANN).token, how))
    cluster.network.crash(ANN.id)
    cluster.network.restart(ANN.id)
    assert copies_for_two(cluster, ANN) == copies
    assert copies_for_two(cluster, ANN, other_module_with_same_home(cluster)) == 1


def test_claimant_that_vanished_before_its_first_renewal_is_not_banned(cluster: DirectoryCluster) -> None:
    cluster.send(ANN.id, FIRST.id, make_claim(ANN))
    cluster.network.run(3.1)
    assert get(cluster, ANN, FAY) == NO_DELAY
    assert cluster.copies() == 1


def test_unconfirmed_lease_expires_after_three_seconds(cluster: DirectoryCluster) -> None:
    cluster.send(EVE.id, FIRST.id, make_claim(EVE))
    make_unresponsive(cluster, EVE)
    cluster.network.run(3.1)
    assert get(cluster, ANN, BOB) == NO_DELAY


def test_a_fetcher_that_was_only_slow_may_fetch_other_zips(cluster: DirectoryCluster) -> None:
    cluster.member(ANN.id).download.rate = 1000
    begin(cluster, ANN)
    assert get(cluster, BOB, EVE) < 35
    cluster.member(ANN.id).download.rate = cluster.size
    assert copies_for_two(cluster, ANN, other_module_with_same_home(cluster)) == 1


@pytest.mark.parametrize(("later", "copies"), [(1, 2), (11, 1)])
def test_after_two_failures_all_fetch_alone_for_ten_seconds(
    cluster: DirectoryCluster, later: int, copies: int
) -> None:
    for node in (ANN, BOB):
        begin(cluster, node)
        tell_homes(cluster, node, Release(KEY, lease_of(cluster, node).token, FAILED))
        cluster.kill(node.id)
    cluster.network.run(later)
    assert copies_for_two(cluster, EVE) == copies


def test_stalled_fetcher_is_replaced_by_the_most_capable_waiter(cluster: DirectoryCluster) -> None:
    cluster.member(ANN.id).download.rate = 0
    cluster.member(BOB.id).ability, cluster.member(BOB.id).download.rate = (
        Capabilities(ORIGIN, CAN_VERIFY.flags, 1),
        100_000,
    )
    begin(cluster, ANN)
    assert get(cluster, BOB, EVE) < 9 + UPSTREAM_DURATION


def test_a_fetcher_that_restarts_gets_its_lease_again(cluster: DirectoryCluster) -> None:
    begin(cluster, ANN)
    cluster.network.crash(ANN.id)
    cluster.network.restart(ANN.id)
    assert get(cluster, ANN, BOB) == NO_DELAY
    assert cluster.copies() == 1


# Forged notices and claims.

FORGED = {
    "a wrong signature": changed(sign_lease(SECOND.key, KEY, EVE.id, TOKEN), signature=bytes(64)),
    "another fetcher's": sign_lease(SECOND.key, KEY, DAN.id, TOKEN),
    "of another key": sign_lease(SECOND.key, b"k" * 16, EVE.id, TOKEN),
    "granted by no director": sign_lease(FAY.key, KEY, EVE.id, TOKEN),
}


@pytest.mark.parametrize("how", FORGED)
def test_nobody_waits_for_a_forged_lease(cluster: DirectoryCluster, how: str) -> None:
    tell_homes(cluster, EVE, Renew(KEY, FORGED[how], 5, False, EVE.record))
    for node in (EVE, DAN):
        make_unresponsive(cluster, node)
    assert get(cluster, ANN, BOB) == NO_DELAY
    assert cluster.copies() == 1


@pytest.mark.parametrize("how", [DONE, FAILED])
@pytest.mark.parametrize("sender", [EVE, ANN], ids=["from another node", "with another token"])
def test_only_its_fetcher_ends_a_lease(cluster: DirectoryCluster, sender: ClusterMember, how: int) -> None:
    begin(cluster, ANN)
    tell_homes(
        cluster, sender, Release(KEY, TOKEN if sender is ANN else lease_of(cluster, ANN).token, how, holding_for(KEY))
    )
    get(cluster, BOB)
    assert cluster.copies() == 1


def test_other_nodes_cannot_renew_a_dead_fetchers_lease(cluster: DirectoryCluster) -> None:
    begin(cluster, ANN)
    terms, cluster.link_breaks_after = lease_of(cluster, ANN), 60
    cluster.kill(ANN.id)
    for _ in range(11):
        tell_homes(cluster, EVE, Renew(KEY, terms, 5, False, EVE.record))
        cluster.network.run(1)
    assert get(cluster, BOB, DAN) == NO_DELAY


def test_late_renewal_does_not_revive_a_released_lease(cluster: DirectoryCluster) -> None:
    begin(cluster, ANN)
    terms, cluster.link_breaks_after = lease_of(cluster, ANN), 60
    tell_homes(cluster, ANN, Release(KEY, terms.token, LEFT))
    tell_homes(cluster, ANN, Renew(KEY, terms, 5, False, ANN.record))
    cluster.kill(ANN.id)
    assert get(cluster, BOB, DAN) == NO_DELAY


@pytest.mark.parametrize(
    "claim",
    [make_claim(DAN, claimant=DAN.id), make_claim(DAN), changed(make_claim(EVE), module="example.com")],
    ids=["for another node", "with another node's record", "invalid module"],
)
def test_invalid_claim_delays_nobody(cluster: DirectoryCluster, claim: object) -> None:
    cluster.network.crash(DAN.id)
    cluster.send(EVE.id, FIRST.id, claim)
    cluster.network.run(0.1)
    make_unresponsive(cluster, EVE)
    assert get(cluster, ANN, BOB) == NO_DELAY


@pytest.mark.parametrize("sender", [EVE, FIRST], ids=["not from a home", "of another lease"])
def test_only_a_home_stops_a_fetcher(cluster: DirectoryCluster, sender: ClusterMember) -> None:
    begin(cluster, ANN)
    cluster.network.run(5)
    token = TOKEN if sender is FIRST else lease_of(cluster, ANN).token
    cluster.send(sender.id, ANN.id, Stop(KEY, token, ActiveDownload(EVE.id, TOKEN, 1), EVE.record))
    assert cluster.run_until_all_have_it() == pytest.approx(UPSTREAM_DURATION - 5, abs=0.5)


@pytest.mark.parametrize(("waiters", "malicious_count"), [(2, 1), (12, 3)])
def test_a_few_false_complaints_do_not_end_a_lease(waiters: int, malicious_count: int) -> None:
    cluster = DirectoryCluster(1 + waiters + malicious_count)
    cluster.upstream_duration = UPSTREAM_DURATION
    fetcher, *others = cluster.members
    begin(cluster, fetcher, *others[malicious_count:])
    for malicious in others[:malicious_count] * 3:
        cluster.send(
            malicious.id,
            cluster.homes()[0],
            make_claim(malicious, stalled=lease_of(cluster, fetcher).token, urgent=True),
        )
    cluster.network.run(3)
    assert cluster.fetchers() == [fetcher.id]
    assert cluster.run_until_all_have_it() is not None
    assert cluster.copies() == 1


# Homes that do not help.

INVALID_RESPONSES = {
    "wrong response type": LookupReply((), ()),
    "nobody": Providers((), ()),
    "names the claimant as fetcher": Wait(ActiveDownload(ANN.id, TOKEN, 0), False, None),
    "another's lease": Grant(sign_lease(FIRST.key, KEY, DAN.id, TOKEN)),
    "a forged lease": Grant(changed(sign_lease(FIRST.key, KEY, ANN.id, TOKEN), signature=bytes(64))),
    "a lease of another key": Grant(sign_lease(FIRST.key, bytes(16), ANN.id, TOKEN)),
}


@pytest.mark.parametrize("response", INVALID_RESPONSES)
def test_home_that_sends_an_invalid_response_costs_no_time_and_is_banned(
    cluster: DirectoryCluster, response: str
) -> None:
    cluster.member(FIRST.id).answers = lambda: INVALID_RESPONSES[response]
    assert get(cluster, ANN) == NO_DELAY
    cluster.network.run(60)
    cluster.network.crash(FIRST.id)
    assert get(cluster, ANN, module=other_module_with_same_home(cluster)) == NO_DELAY


@pytest.mark.parametrize(("later", "costs"), [(0, 0), (20, 1)])
def test_unresponsive_home_costs_a_second_and_is_retried_soon(
    cluster: DirectoryCluster, later: int, costs: int
) -> None:
    cluster.network.crash(FIRST.id)
    assert get(cluster, ANN) == pytest.approx(UPSTREAM_DURATION + 1, abs=0.1)
    cluster.network.run(later)
    assert get(cluster, ANN, module=other_module_with_same_home(cluster)) == pytest.approx(
        UPSTREAM_DURATION + costs, abs=0.1
    )


def test_home_that_names_an_unresponsive_fetcher_costs_three_seconds_once(cluster: DirectoryCluster) -> None:
    make_unresponsive(cluster, EVE)
    cluster.member(FIRST.id).answers = lambda: Wait(ActiveDownload(EVE.id, TOKEN, 0), False, None)
    assert get(cluster, ANN) == pytest.approx(UPSTREAM_DURATION + 3, abs=0.1)
    assert get(cluster, ANN, module=other_module_with_same_home(cluster)) == NO_DELAY


def test_node_fetches_alone_if_no_home_responds(cluster: DirectoryCluster) -> None:
    for home in HOMES:
        cluster.network.crash(home.id)
    assert get(cluster, ANN) == pytest.approx(UPSTREAM_DURATION + 3, abs=0.1)


def test_without_directors_a_node_waits_for_nobody(cluster: DirectoryCluster) -> None:
    cluster.directors = frozenset()
    cluster.publish_views()
    assert get(cluster, ANN) == pytest.approx(UPSTREAM_DURATION, abs=0.01)


def test_fetch_yourself_delays_the_upstream_download(cluster: DirectoryCluster) -> None:
    cluster.member(FIRST.id).answers = lambda: FetchYourself(1500)
    assert get(cluster, ANN) == pytest.approx(UPSTREAM_DURATION + 1.5, abs=0.1)


@pytest.mark.parametrize(
    "answer",
    [
        lambda number: Wait(ActiveDownload(EVE.id, b"%16d" % number, 0), False, None),
        lambda number: Providers((Provider(EVE.id, bytes(32), 9, number),), ()),
    ],
    ids=["fetchers", "providers"],
)
def test_claimant_gives_up_on_a_home_that_keeps_naming_useless_sources(
    cluster: DirectoryCluster, answer: Callable[[int], object]
) -> None:
    numbers = count()
    cluster.member(FIRST.id).answers = lambda: answer(next(numbers))
    assert get(cluster, ANN) == NO_DELAY


def test_fetcher_that_sent_nothing_is_not_waited_for_again(cluster: DirectoryCluster) -> None:
    cluster.member(EVE.id).download.rate = 0
    other = other_module_with_same_home(cluster)
    begin(cluster, EVE)
    begin(cluster, EVE, module=other)
    assert get(cluster, ANN) == pytest.approx(UPSTREAM_DURATION + 8.5, abs=0.5)
    assert get(cluster, ANN, module=other) < UPSTREAM_DURATION + 2


def test_a_home_that_trickles_as_a_provider_is_tried_once(cluster: DirectoryCluster) -> None:
    cluster.size, cluster.member(FIRST.id).upload.rate = 500_000, 1000
    get(cluster, FIRST)
    assert get(cluster, ANN, BOB) < UPSTREAM_DURATION + 4
    assert cluster.copies() == 2


def test_a_provider_that_lost_the_zip_costs_no_time(cluster: DirectoryCluster) -> None:
    get(cluster, EVE)
    cluster.network.crash(EVE.id)
    cluster.network.restart(EVE.id)
    assert get(cluster, ANN, BOB) == NO_DELAY
    assert cluster.copies() == 1
