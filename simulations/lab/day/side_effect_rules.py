"""The rules for a member's side effects. They use only what the lab has observed, and no code of p2pmods."""

from __future__ import annotations

import os
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Final

from simulations.lab.day.environments import HOME
from simulations.lab.day.login_use import Gate, LoginUse
from simulations.lab.day.results import Result
from simulations.lab.day.site import TWINNED

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from simulations.lab.day.environments import Environment
    from simulations.lab.day.twin import Comparison

NOT_ERASED: Final = "no login is erased"
FEW_REJECTIONS: Final = "few more rejected logins"
NO_LOGIN: Final = "a report does not log in"
KEEPS_LOGIN: Final = "`run` leaves the login alone"
SAME_VARIABLES: Final = "same variables under `run`"
SYSTEM_GO: Final = "`go` is the system's under `run`"
NOTHING_LEFT: Final = "`uninstall` leaves nothing"
MAX_EXTRA_REJECTIONS: Final = 3  # At each gate, in a day.
_DOCUMENTED_VARIABLES: Final = ("GOPROXY", "GONOPROXY", "GONOSUMDB", "_P2PMODS_*")  # those that `run` may set


def judge_logins(comparisons: Sequence[Comparison], member: LoginUse, twin: LoginUse) -> Iterator[Result]:
    """Judge the totals of a day. What the member saves in one command does not excuse another, or background work."""
    extra = LoginUse()
    for comparison in comparisons:
        extra += comparison.member_logins - comparison.twin_logins
        member -= comparison.member_logins
        twin -= comparison.twin_logins
    extra += member - twin

    erased = extra.calls.get("erase", 0)
    failure = f"the credential helper got {erased} more `erase` than the twin's" if erased else ""
    yield Result(NOT_ERASED, "whole day", TWINNED, "the whole day", failure)
    for gate in Gate:
        count = extra.rejections.get(gate, 0)
        failure = f"{count} more than the twin" if count > MAX_EXTRA_REJECTIONS else ""
        yield Result(FEW_REJECTIONS, gate, TWINNED, f"{gate}, the whole day", failure)


def any_login(use: LoginUse) -> str:
    """Return a failure if a laptop has tried to log in while the Git hosts rejected every login."""
    calls = [f"the credential helper got {count} `{action}`" for action, count in use.calls.items()]
    rejections = [f"{gate} rejected {count} logins" for gate, count in use.rejections.items()]
    return "\n".join([*calls, *rejections])


def changed_login(use: LoginUse) -> str:
    """Return a failure if Git has told the credential helper to store or to erase a login."""
    return "\n".join(f"the credential helper got `{action}`" for action in ("store", "erase") if action in use.calls)


def changed_variables(member: Environment, twin: Environment) -> str:
    """Return a failure for each difference that `run` does not document. It may add directories to PATH."""
    failures = []
    for name in sorted({*member.variables, *twin.variables}):
        seen, expected = member.variables.get(name), twin.variables.get(name)
        is_extended_path = name == "PATH" and _has_entries(seen or "", expected or "")
        is_documented = any(fnmatchcase(name, pattern) for pattern in _DOCUMENTED_VARIABLES)
        if seen != expected and not is_extended_path and not is_documented:
            failures.append(f"{name} is {seen!r}, and {expected!r} on the twin")
    return "\n".join(failures)


def _has_entries(path: str, other: str) -> bool:
    """Return whether `path` has the directories of `other` in their order."""
    remaining = iter(path.split(os.pathsep))
    return all(entry in remaining for entry in other.split(os.pathsep))


def rejected_go(member: Environment, twin: Environment) -> str:
    """Return a failure if pre-commit would use the twin's `go`, but download another in place of the member's."""
    is_rejected = _is_system_go(twin.go) and not _is_system_go(member.go)
    return f"`go` is {member.go or 'missing'}" if is_rejected else ""


def _is_system_go(path: str) -> bool:
    return bool(path) and not path.startswith(f"{HOME}/") and "/shims/" not in path
