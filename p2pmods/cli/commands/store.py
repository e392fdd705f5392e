"""`p2pmods verify` and `p2pmods rm`: through the running node, or directly on disk without one."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from p2pmods.cli.any_node import node_of
from p2pmods.cli.context import data_directory
from p2pmods.cli.limits import LIMITS
from p2pmods.cli.module_targets import parse_module_version
from p2pmods.cli.output import note, plural, say, say_json
from p2pmods.errors import UsageError, printable
from p2pmods.hints import hint

if TYPE_CHECKING:
    from pathlib import Path

FAILED: Final = 1


def verify(names: list[str], data: Path | None, *, everything: bool, as_json: bool) -> int:
    """Read files again and compare their hashes; 1 when any is damaged, or none of the named ones is held."""
    if everything == bool(names):
        raise UsageError("verify takes either MODULE@VERSION… or --all")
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
    for bad in report["bad"]:
        say(f"BAD  {printable(bad['module'])}.{printable(bad['file'])}: {printable(bad['reason'], 500)}")
    checked, bad = plural(report["checked"], "file"), len(report["bad"])
    if not report["checked"]:
        note("p2pmods: none of it is held: nothing to verify")
    else:
        say(f"{checked} read again: {f'{bad} bad' if bad else 'every one is what it was'}")


def remove(names: list[str], data: Path | None, *, as_json: bool) -> int:
    """Remove modules and leave tombstones; 1 when any of them was not held."""
    if not names:
        raise UsageError("rm takes MODULE@VERSION…")
    modules = [parse_module_version(name) for name in names]
    with node_of(data_directory(data)) as node:
        report = node.post("rm", {"modules": [str(module) for module in modules]})
    if as_json:
        say_json(report)
    else:
        for name in report["removed"]:
            say(f"removed {printable(name)}: it stays away until `{hint(f'get {printable(name)}')}`")
        for name in report["missing"]:
            note(f"p2pmods: {printable(name)} was not held")
    return FAILED if report["missing"] else 0
