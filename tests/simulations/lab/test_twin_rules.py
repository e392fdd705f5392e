"""The rules by which the `day` scenario compares a member with its twin."""

from __future__ import annotations

import sys
from dataclasses import replace

import pytest

if sys.platform != "linux":
    pytest.skip("the lab needs Linux", allow_module_level=True)

from simulations.lab.day.company import (
    GITHUB_HTTPS,
    LARGE_REPOSITORIES,
    ON_GITHUB,
    OTHER_PROXY,
    SELF_HOSTED,
    Conventions,
    Via,
)
from simulations.lab.day.login_use import Gate, LoginUse
from simulations.lab.day.results import PRIVACY
from simulations.lab.day.trouble import NO_TROUBLE, Kind, Server, Trouble
from simulations.lab.day.twin import Case, Comparison, Detour, Outcome, Pair, Promise
from simulations.lab.day.twin_rules import (
    COPY,
    NO_DOWNGRADE,
    REJECTIONS,
    RETRY,
    SAME,
    SAME_CAUSE,
    SKIPPED_UPGRADE,
    TRAFFIC,
    WORKAROUND,
    judge,
    judge_coverage,
    needed_detour,
)

LIB = LARGE_REPOSITORIES[GITHUB_HTTPS]
NO_BRANCH = "unknown revision master"
MISMATCH = "checksum mismatch\n\tdownloaded: h1:"
OLDER, CURRENT, NEWER = "v1.9.0", "v1.10.0", "v1.11.0"
FAILS = ""
LONG_GAP = Trouble(Kind.GAP, 15)


def rejected(count: int) -> LoginUse:
    return LoginUse(rejections={Gate.GIT_HTTPS: count})


def rejected_under_run(member: int, twin: int) -> Comparison:
    logins = {"member_logins": rejected(member), "twin_logins": rejected(twin)}
    return replace(refused(NO_BRANCH), via=Via.GIT, detour=Detour.TO_NODE, **logins)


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


def refused(error: str, promise: Promise | None = None, trouble: Trouble = NO_TROUBLE) -> Comparison:
    """The twin finds no branch. The member reports `error`, or succeeds if that is empty."""
    files = outcome(CURRENT).files
    member, twin = Outcome(1 if error else 0, error, files, 1), Outcome(1, f"module {LIB}: {NO_BRANCH}", files, 1)
    pair = Pair(f"go get {LIB}@master", {}, files, member, twin, promise or Promise())
    return Comparison(1, trouble, [pair], 0, 0, [])


def skipped(error: str) -> Comparison:
    """The twin's login is rejected, but it succeeds without an upgrade."""
    comparison = refused(error, Promise(newest=CURRENT))
    return replace(comparison, pairs=[replace(comparison.pairs[0], twin=outcome(CURRENT))], twin_logins=rejected(1))


CASES = {
    "a skipped upgrade is reported": (skipped(f"Authentication failed\nuse {CURRENT}"), []),
    "a skipped upgrade is silent": (skipped(""), [SKIPPED_UPGRADE]),
    "the same cause": (refused(f"reading URL: 404 Not Found\n{NO_BRANCH}"), []),
    "a replaced module is refused": (replacing(LIB, refused("")), []),
    "another than the replaced module is refused": (replacing(f"{LIB}/api", refused("")), [SAME_CAUSE]),
    "another cause": (refused("unknown revision main"), [SAME_CAUSE]),
    "a refusal as an outage": (refused(f"reading URL: 503 Service Unavailable\n{NO_BRANCH}"), [SAME_CAUSE]),
    "an old answer after a refusal": (refused(""), [SAME_CAUSE]),
    "an old answer during an outage": (refused("", trouble=Trouble(Kind.REFUSES)), []),
    "the newest version is named": (refused(f"{NO_BRANCH}\nuse {CURRENT}", Promise(newest=CURRENT)), []),
    "the newest version is not named": (refused(NO_BRANCH, Promise(newest=CURRENT)), [SAME_CAUSE]),
    "a promised copy": (refused("", Promise({LIB: CURRENT})), []),
    "another copy": (refused("", Promise({LIB: OLDER})), [COPY]),
    "no copy": (refused(NO_BRANCH, Promise({LIB: CURRENT})), [COPY]),
    "as many rejections": (replace(refused(NO_BRANCH), member_logins=rejected(2), twin_logins=rejected(2)), []),
    "more rejections": (
        replace(refused(NO_BRANCH), member_logins=rejected(3), twin_logins=rejected(2)),
        [REJECTIONS],
    ),
    "the check of `run` is rejected too": (rejected_under_run(3, 2), []),
    "more rejections under `run`": (rejected_under_run(4, 2), [REJECTIONS]),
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
    assert broken_rules(comparison) == broken


def special(case: Case, error: str = "", version: str = CURRENT) -> Comparison:
    """The twin upgrades. The member ends at `version`, and reports `error` unless that is empty."""
    comparison = get("latest", version, NEWER)
    member = replace(outcome(version), status=1 if error else 0, output=error)
    return replace(comparison, pairs=[replace(comparison.pairs[0], member=member, case=case)])


def broken_rules(comparison: Comparison) -> list[str]:
    return [result.check for result in judge([comparison]) if result.failure]


KNOWN_DIFFERENCES = {
    "slash": get("feature/login", FAILS, NEWER),
    "replaced": special(Case.REPLACED, version="v0.0.0-00010101000000-000000000000"),
    "nested": special(Case.TAGGED_TOGETHER, f"module {LIB}@{NEWER} found, but does not contain package {LIB}/api"),
    "patch": special(Case.PATCH, 'can\'t query version "patch" of module'),
    "stopped": special(Case.STOPPED_NODE, "dial tcp 127.0.0.1:3070: connect: connection refused"),
    "leak": replace(get("latest", NEWER, NEWER), leaks=[f"/{OTHER_PROXY}/{LIB}/@v/list"]),
}


@pytest.mark.parametrize("comparison", KNOWN_DIFFERENCES.values(), ids=KNOWN_DIFFERENCES)
def test_a_known_difference_is_permitted_only_on_the_node_route_without_gonoproxy(comparison: Comparison) -> None:
    assert not broken_rules(comparison)
    assert needed_detour(comparison, comparison.pairs[0]) is Detour.TO_GIT
    assert broken_rules(replace(comparison, detour=Detour.TO_GIT)) == [PRIVACY if comparison.leaks else WORKAROUND]
    assert broken_rules(replace(comparison, via=Via.GIT)) == [PRIVACY if comparison.leaks else SAME]


@pytest.mark.parametrize("case", Case)
def test_a_case_permits_no_other_error(case: Case) -> None:
    assert broken_rules(special(case, NO_BRANCH)) == [SAME]


def test_the_git_route_has_no_old_answer_and_no_spare_clone() -> None:
    comparison = replace(get("latest", CURRENT, NEWER, LONG_GAP), via=Via.GIT, member_bytes=21_000_000)
    assert broken_rules(comparison) == [SAME, TRAFFIC]


def test_the_git_route_must_get_a_copy_only_under_run() -> None:
    comparison = replace(refused(NO_BRANCH, Promise({LIB: CURRENT})), via=Via.GIT)
    assert not broken_rules(comparison)
    assert needed_detour(comparison, comparison.pairs[0]) is Detour.TO_NODE
    assert broken_rules(replace(comparison, detour=Detour.TO_NODE)) == [COPY]


def test_a_case_counts_only_without_a_detour() -> None:
    day = [special(Case.PATCH), replace(special(Case.SLASH), detour=Detour.TO_GIT)]
    assert [result.kind for result in judge_coverage(day) if not result.failure] == [Case.PATCH]


@pytest.mark.parametrize(("seconds", "broken"), [(20, []), (100, [RETRY])])
def test_a_retry_must_not_take_much_longer_than_the_twins(seconds: float, broken: list[str]) -> None:
    history = [get("main", FAILS, FAILS, Trouble(Kind.STALL)), get("main", NEWER, NEWER, seconds=seconds)]
    assert [result.check for result in judge(history) if result.failure] == broken


def test_only_a_wildcard_lets_the_proxy_see_the_owner() -> None:
    wildcard, plain = Conventions(ON_GITHUB, has_netrc=False), Conventions(SELF_HOSTED, has_netrc=False)
    assert not wildcard.is_leak("/github.com/!acme!inc/@v/list")
    assert wildcard.is_leak("/github.com/!acme!inc/lib/@v/list")
    assert plain.is_leak("/github.com/!acme!inc/@v/list")


def test_a_member_has_one_spare_clone_and_may_make_up_for_one_until_the_next_clean() -> None:
    update = get("main", NEWER, NEWER)
    saves = replace(update, twin_bytes=21_000_000)
    spends = replace(update, member_bytes=21_000_000)
    cleans = replace(update, pairs=[replace(update.pairs[0], line="go clean -modcache")])
    results = [
        it for it in judge([spends, saves, saves, spends, spends, saves, cleans, spends]) if it.check == TRAFFIC
    ]
    assert [number for number, result in enumerate(results) if result.failure] == [4, 7]


def test_on_the_git_route_a_member_clones_only_when_the_twin_does() -> None:
    update = replace(get("main", NEWER, NEWER), via=Via.GIT)
    saves = replace(update, twin_bytes=21_000_000)
    spends = replace(update, member_bytes=21_000_000)
    doubles = replace(saves, member_bytes=42_000_000)
    cleans = replace(update, pairs=[replace(update.pairs[0], line="go clean -modcache")])
    triples = replace(saves, member_bytes=63_000_000)
    results = [it for it in judge([doubles, cleans, doubles, triples, saves, spends]) if it.check == TRAFFIC]
    assert [number for number, result in enumerate(results) if result.failure] == [0, 3, 5]


@pytest.mark.parametrize(("twin_bytes", "broken"), [(21_000_000, []), (0, [TRAFFIC])])
def test_a_command_without_the_proxy_is_measured_with_its_repetition(twin_bytes: int, broken: list[str]) -> None:
    outage = Trouble(Kind.REFUSES, server=Server.PROXY)
    first = replace(get("main", NEWER, FAILS, outage), via=Via.GIT, member_bytes=21_000_000)
    second = replace(get("main", NEWER, NEWER), via=Via.GIT, twin_bytes=twin_bytes)
    assert [result.check for result in judge([first, second]) if result.failure] == broken


@pytest.mark.parametrize(
    ("error", "broken"), [(f"{MISMATCH}new", []), (f"{MISMATCH}other", [SAME_CAUSE]), ("", [SAME_CAUSE])]
)
def test_a_member_must_notice_a_moved_tag_as_the_twin_does(error: str, broken: list[str]) -> None:
    comparison = replace(refused(error), via=Via.GIT)
    (pair,) = comparison.pairs
    moved = replace(pair, twin=replace(pair.twin, output=f"{MISMATCH}new"))
    assert broken_rules(replace(comparison, pairs=[moved])) == broken
