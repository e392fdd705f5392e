"""The table of the actions that worked, the list of the others, and the checks that decide the exit status."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from simulations.lab.checks import Check
from simulations.lab.day.company import OTHER_PROXY
from simulations.lab.day.git_down.advice import has_advice
from simulations.lab.day.git_down.runner import HOST_UP
from simulations.lab.day.git_down.users import User

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from simulations.lab.day.git_down.runner import Cell, Day

AT_ONCE_TARGET: Final = 0.5  # The share of a team member's actions, with GitHub's paths and a 503.
FOLLOWING_TARGET: Final = 0.9
_MAX_ERROR_LENGTH: Final = 200
# On the node route, a Makefile's GOPROXY replaces the node, and so receives private paths.
_KNOWN_LEAK: Final = f"/{OTHER_PROXY}/{User.TEAM_NODE.machine_name()}/"


def table(days: Sequence[Day]) -> list[tuple[str, ...]]:
    rows: list[tuple[str, ...]] = []
    for day in days:
        setting = day.setting
        for cell in day.cells:
            counts = len(cell.outcomes), _count_at_once(cell), _count_working(cell)
            rows.append((setting.failure, setting.paths, setting.transport, cell.user, *map(str, counts)))
    return [("failure", "paths", "transport", "user", "actions", "at once", "after doing what it says"), *rows]


def describe(day: Day) -> str:
    """List the actions that never worked, each with the last line of its last error."""
    lines = []
    for cell in day.cells:
        lines.append(f"{day.setting}, {cell.user}: {_count_working(cell)} of {len(cell.outcomes)} actions worked")
        failed = [outcome for outcome in cell.outcomes if not outcome.works]
        lines += [f"    {it.action}: {it.attempts[-1].failure[:_MAX_ERROR_LENGTH]}" for it in failed]
    if known := sum(request.startswith(_KNOWN_LEAK) for request in day.leaks):
        lines.append(f"{day.setting}, {User.TEAM_NODE}: a Makefile's GOPROXY got {known} private paths")
    return "\n".join(lines)


def judge(day: Day) -> Iterator[Check]:
    leaks = [request for request in day.leaks if not request.startswith(_KNOWN_LEAK)]
    yield Check.of(f"{day.setting}: private paths at the proxy", leaks, [])
    has_targets = (day.setting.failure, day.setting.paths) == ("503", "github")
    for cell in day.cells:
        if day.setting.failure == HOST_UP:
            yield from _compare_with_go_alone(day, cell)
        elif has_targets and cell.user.via:
            yield _check_share(
                f"{day.setting}, {cell.user}: work at once", _count_at_once(cell), cell, AT_ONCE_TARGET
            )
            yield _check_share(
                f"{day.setting}, {cell.user}: work in the end", _count_working(cell), cell, FOLLOWING_TARGET
            )


def _check_share(name: str, count: int, cell: Cell, target: float) -> Check:
    total = len(cell.outcomes)
    return Check.of(name, f"{count} of {total}", f"{target:.0%}", passed=count / total >= target)


def _compare_with_go_alone(day: Day, cell: Cell) -> Iterator[Check]:
    name = f"{day.setting}, {cell.user}"
    yield Check.of(f"{name}: fail at first", [it.action for it in cell.outcomes if not it.works_at_once], [])
    if cell.user is User.GO_ALONE:
        return
    (alone,) = (other for other in day.cells if other.user is User.GO_ALONE)
    pairs = zip(cell.outcomes, alone.outcomes, strict=True)
    yield Check.of(f"{name}: differ from `go` alone", [it.action for it, twin in pairs if it.files != twin.files], [])
    advised = [it.action for it in cell.outcomes if has_advice(it.attempts[0].output)]
    yield Check.of(f"{name}: show advice", advised, [])
    is_exempt = cell.user is User.TEAM_NODE  # That user's node does not share its clones with `go`.
    yield Check.of(
        f"{name}: requests to the Git host",
        f"{cell.requests}, and {alone.requests} with `go` alone",
        "any number" if is_exempt else "no more",
        passed=is_exempt or cell.requests <= alone.requests,
    )


def _count_at_once(cell: Cell) -> int:
    return sum(outcome.works_at_once for outcome in cell.outcomes)


def _count_working(cell: Cell) -> int:
    return sum(outcome.works for outcome in cell.outcomes)
