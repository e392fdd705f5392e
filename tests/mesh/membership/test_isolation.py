"""A node relies on a hub only while the evidence for its isolation holds."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest

from p2pmods.mesh.membership.isolation import Isolation
from p2pmods.protocol.directory.rendezvous import View
from p2pmods.protocol.identity.records import Endpoint


@dataclass
class Situation:
    """What a node knows when the director `hub` fails to introduce it to `bob` at `host`."""

    linked: set[str] = field(default_factory=lambda: {"hub"})
    view: View = field(default_factory=lambda: View(frozenset({"hub"})))
    host: str = "10.9.0.5"
    may_be_hub: bool = True

    def isolation(self) -> Isolation:
        isolation = Isolation(
            lambda: frozenset(self.linked),
            lambda: self.view,
            is_on_local_subnet=lambda host: host.startswith("10.9."),
            may_be_hub=lambda _node: self.may_be_hub,
            on_change=lambda: None,
        )
        isolation.record_unreachable("bob", [Endpoint(self.host, 7000)], "hub")
        return isolation


def test_isolated_node_uses_the_hub_for_every_node_without_a_link() -> None:
    isolation = Situation(linked={"hub", "eve", "fay"}).isolation()
    assert [isolation.hub_for(node) for node in ("bob", "cy", "eve", "hub")] == ["hub", "hub", None, None]


def test_a_director_is_dialed_until_that_has_failed() -> None:
    isolation = Situation(view=View(frozenset({"hub", "bob", "eve"}))).isolation()
    assert [isolation.hub_for(node) for node in ("bob", "eve")] == ["hub", None]


@pytest.mark.parametrize(
    "situation",
    [
        Situation(linked={"hub", "di", "eve", "fay"}),
        Situation(linked={"hub", "bob"}),
        Situation(linked=set()),
        Situation(view=View()),
        Situation(view=View(frozenset({"hub"}), is_crowded=True)),
        Situation(host="10.8.0.5"),
        Situation(may_be_hub=False),
    ],
    ids=["many links", "linked", "no link", "no director", "crowd", "another network", "unsuitable hub"],
)
def test_node_is_not_isolated(situation: Situation) -> None:
    assert situation.isolation().hubs() == ()


def test_evidence_ends_with_the_link() -> None:
    isolation = Situation(linked={"hub", "cy", "di"}).isolation()
    isolation.record_clients("cy", "di")
    for node in ("hub", "cy"):
        isolation.on_unlinked(node)
    assert (isolation.hubs(), isolation.clients()) == ((), ["di"])
