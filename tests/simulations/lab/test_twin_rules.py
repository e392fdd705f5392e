"""The rules by which the `day` scenario compares a member with its twin."""

from __future__ import annotations

import sys
from dataclasses import replace

import pytest

if sys.platform != "linux":
    pytest.skip("the lab needs Linux", allow_module_level=True)

from simulations.lab.day.outage import PRIVACY
from simulations.lab.day.site import HTTPS_REPOSITORY as LIB
from simulations.lab.day.trouble import NO_TROUBLE, Kind, Server, Trouble
from simulations.lab.day.twin import Comparison, Outcome, Pair
from simulations.lab.day.twin_rules import NO_DOWNGRADE, SAME, TRAFFIC, judge

OLDER, CURRENT, NEWER = "v1.9.0", "v1.10.0", "v1.11.0"
FAILS = ""
LONG_GAP = Trouble(Kind.GAP, 15)


def outcome(version: str, seconds: float = 12) -> Outcome:
    files = {"go.mod": f"module app\n\nrequire (\n\t{LIB} {version or CURRENT} // indirect\n)\n"}
    return Outcome(0 if version else 1, "" if version else "disallowed version string", files, seconds)


def get(query: str, member: str, twin: str, trouble: Trouble = NO_TROUBLE, seconds: float = 12) -> Comparison:
    pair = Pair(f"go get {LIB}@{query}", {}, outcome(CURRENT).files, outcome(member, seconds), outcome(twin))
    return Comparison(1, trouble, [pair], 0, 0, [])


def replacing(module: str, comparison: Comparison) -> Comparison:
    (pair,) = comparison.pairs
    before = {"go.mod": f"{pair.before['go.mod']}replace {module} => ./fork\n"}
    return replace(comparison, pairs=[replace(pair, before=before)])


CASES = {
    "the same version": (get("latest", NEWER, NEWER), []),
    "an old answer": (get("latest", CURRENT, NEWER), [SAME]),
    "only the member fails": (get("latest", FAILS, NEWER), [SAME]),
    "an old answer after silence": (get("latest", CURRENT, NEWER, LONG_GAP), []),
    "a failure after silence": (get(NEWER, FAILS, NEWER, LONG_GAP), [SAME]),
    "a downgrade after silence": (get("latest", OLDER, NEWER, LONG_GAP), [SAME]),
    "the member gives up early": (get("latest", CURRENT, NEWER, LONG_GAP, seconds=5), [SAME]),
    "a short gap": (get("latest", CURRENT, NEWER, Trouble(Kind.GAP, 9)), [SAME]),
    "another host is silent": (get("latest", CURRENT, NEWER, Trouble(Kind.GAP, 15, Server.PROXY)), [SAME]),
    "a slash": (get("feature/login", FAILS, NEWER), []),
    "a replaced module": (replacing(LIB, get("latest", CURRENT, NEWER)), []),
    "another module is replaced": (replacing(f"{LIB}/api", get("latest", CURRENT, NEWER)), [SAME]),
    "only the twin fails": (get("main", CURRENT, FAILS), []),
    "a downgrade": (get("main", OLDER, FAILS), [NO_DOWNGRADE]),
    "a downgrade to a commit": (get("main", f"{CURRENT}-0.20250101000000-0123456789ab", FAILS), [NO_DOWNGRADE]),
    "a requested downgrade": (get(OLDER, OLDER, FAILS), []),
    "traffic at the limit": (replace(get("main", NEWER, NEWER), member_bytes=220_000, twin_bytes=100_000), []),
    "too much traffic": (replace(get("main", NEWER, NEWER), member_bytes=220_001, twin_bytes=100_000), [TRAFFIC]),
    "a leak": (replace(get("main", FAILS, FAILS), leaks=[f"/{LIB}/@v/list"]), [PRIVACY]),
}


@pytest.mark.parametrize(("comparison", "broken"), CASES.values(), ids=CASES)
def test_a_comparison_breaks_exactly_these_rules(comparison: Comparison, broken: list[str]) -> None:
    assert [result.check for result in judge([comparison]) if result.failure] == broken


def test_a_member_may_make_up_for_one_clone_until_the_next_clean() -> None:
    update = get("main", NEWER, NEWER)
    saves = replace(update, twin_bytes=21_000_000)
    spends = replace(update, member_bytes=21_000_000)
    cleans = replace(update, pairs=[replace(update.pairs[0], line="go clean -modcache")])
    results = [it for it in judge([saves, saves, spends, spends, saves, cleans, spends]) if it.check == TRAFFIC]
    assert [number for number, result in enumerate(results) if result.failure] == [3, 6]
