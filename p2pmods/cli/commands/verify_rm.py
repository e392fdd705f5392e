"""`p2pmods verify` and `p2pmods rm`, which work through the running node or directly on disk."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from p2pmods.cli.client.connect import node_of
from p2pmods.cli.client.context import data_directory
from p2pmods.cli.client.limits import LIMITS
from p2pmods.cli.modules.targets import parse_module_version
from p2pmods.cli.terminal.output import FailureLine, note, plural, say, say_json, split_hint, table
from p2pmods.errors import UsageError, printable
from p2pmods.hints import hint

if TYPE_CHECKING:
    from pathlib import Path

FAILED: Final = 1


def verify(names: list[str], data: Path | None, *, everything: bool, as_json: bool) -> int:
    """Reread cached files and compare their hashes. Return 1 if any is damaged or none of `names` is cached."""
    if everything == bool(names):
        raise UsageError(
            "expected either MODULE@VERSION arguments or --all\n"
            f"hint: run `{hint('verify MODULE@VERSION')}` or `{hint('verify --all')}`"
        )
    modules = [parse_module_version(name) for name in names]
    with node_of(data_directory(data)) as node:
        body = {"all": True} if everything else {"modules": [str(module) for module in modules]}
        report = node.post("verify", body, deadline=LIMITS.verify)
    if as_json:
        say_json(report)
    else:
        _say_verified(report)
    return FAILED if report["bad"] or (names and not report["checked"]) else 0


def _say_verified(report: dict[str, Any]) -> None:
    checked, bad = plural(report["checked"], "file"), report["bad"]
    if not report["checked"]:
        note("p2pmods: nothing to verify: no matching files are in the cache")
        note(f"hint: download modules with `{hint('get MODULE@VERSION')}`")
    elif not bad:
        say(f"Checked {checked}: no corruption found.")
    else:
        rows = [(printable(f"{file['module']}.{file['file']}", 500), split_hint(file["reason"])[0]) for file in bad]
        head, *lines = table([("FILE", "PROBLEM"), *rows])
        for line in (head, *map(FailureLine, lines), "", f"Checked {checked}: {len(bad):,} corrupt."):
            say(line)


def remove(names: list[str], data: Path | None, *, as_json: bool) -> int:
    """Remove module versions and block them. Return 1 if any of them was not cached."""
    if not names:
        raise UsageError(f"no module specified\nhint: run `{hint('rm MODULE@VERSION')}`")
    modules = [parse_module_version(name) for name in names]
    with node_of(data_directory(data)) as node:
        report = node.post("rm", {"modules": [str(module) for module in modules]})
    if as_json:
        say_json(report)
    else:
        for name in report["removed"]:
            say(f"Removed and blocked {printable(name)}.")
            say(f"hint: to unblock it, run `{hint(f'get {printable(name)}')}`")
        for name in report["missing"]:
            note(f"p2pmods: cannot remove {printable(name)}: it is not in the cache")
        if report["missing"]:
            note(f"hint: list a module's cached versions with `{hint('why MODULE')}`")
    return FAILED if report["missing"] else 0
