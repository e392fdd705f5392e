"""`p2pmods verify` and `p2pmods rm`, which work through the running node or directly on disk."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import click

from p2pmods.base.errors import UsageError, UserError, printable, printable_problem
from p2pmods.base.problems import HINT
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.client.limits import LIMITS
from p2pmods.cli.client.node_or_disk import connect_to_node
from p2pmods.cli.client.parallel_nodes import post_to_parallel_nodes
from p2pmods.cli.client.settings_and_store import NoStore, data_directory
from p2pmods.cli.modules.targets import parse_module_version
from p2pmods.cli.options import data_option, json_option
from p2pmods.cli.report.rule_reach import block_hints
from p2pmods.cli.terminal.output import FailureLine, echo, echo_err, echo_json, plural, print_messages, table, warn

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from p2pmods.base.reports.modules import RemovalReport, VerifyReport

EXIT_FAILURE: Final = 1


@click.argument("names", metavar="[MODULE@VERSION...]", nargs=-1)
@click.option("--all", "everything", is_flag=True, help="Check every cached file.")
@data_option
@json_option
def verify(names: Sequence[str], data: Path | None, *, everything: bool, as_json: bool) -> int:
    """Reads the cached files of the given module versions and compares them with their recorded hashes. Exits with
    status 1 if a file is damaged.

    Examples:
      p2pmods verify golang.org/x/text@v0.3.0
      p2pmods verify --all
    """
    if everything == bool(names):
        raise UsageError(
            "expected either MODULE@VERSION arguments or --all\n"
            f"hint: run `{suggest('verify MODULE@VERSION')}` or `{suggest('verify --all')}`"
        )
    modules = [parse_module_version(name) for name in names]
    with connect_to_node(data_directory(data)) as node:
        body = {"all": True} if everything else {"modules": [str(module) for module in modules]}
        report = node.post("verify", body, timeout=LIMITS.verify_timeout)
    if as_json:
        echo_json(report)
    else:
        _print_verified(report)
    return EXIT_FAILURE if report["bad"] or (names and not report["checked"]) else 0


def _print_verified(report: VerifyReport) -> None:
    checked = plural(report["checked"], "file")
    bad = report["bad"]
    if not report["checked"]:
        echo_err("p2pmods: nothing to verify: no matching files are in the cache")
        echo_err(f"hint: download modules with `{suggest('get MODULE@VERSION')}`")
    elif not bad:
        echo(f"Checked {checked}: no corruption found.")
    else:
        rows = [
            (printable(f"{file['module']}.{file['file']}", 500), printable_problem(file["reason"]).text)
            for file in bad
        ]
        head, *lines = table([("FILE", "PROBLEM"), *rows])
        for line in (head, *map(FailureLine, lines), "", f"Checked {checked}: {len(bad):,} corrupt."):
            echo(line)


@click.argument("names", metavar="[MODULE@VERSION...]", nargs=-1)
@data_option
@json_option
def remove(names: Sequence[str], data: Path | None, *, as_json: bool) -> int:
    """The node refuses to download or serve the version until you request it with `p2pmods get MODULE@VERSION`. Go's
    module cache is not changed. A version that is not cached is blocked too, but the exit status is then 1.

    Examples:
      p2pmods rm example.com/lib@v1.2.3
    """
    if not names:
        raise UsageError(f"no module specified\nhint: run `{suggest('rm MODULE@VERSION')}`")
    modules = [parse_module_version(name) for name in names]
    directory = data_directory(data)
    report = _remove_from(directory, [str(module) for module in modules])
    blocked = report.get("blocked", report["removed"])
    post_to_parallel_nodes(directory, "rm", {"modules": blocked})
    if as_json:
        echo_json(report)
    else:
        for name in report["removed"]:
            echo(f"Removed and blocked {printable(name)}.")
            print_messages(block_hints(name.partition("@")[0]))
            echo(f"hint: to unblock it, run `{suggest(f'get {printable(name)}')}`")
        for name in report["missing"]:
            _print_missing(name, is_blocked=name in blocked)
        if report["missing"]:
            echo_err(f"hint: list a module's cached versions with `{suggest('why MODULE')}`")
        if bucket := report.get("bucket"):
            echo(f"The bucket {printable(bucket)} keeps a version until its writer has both removed and denied it.")
            echo("hint: to delete a version there, add a `[[deny]]` rule and run this command on the seed")
    return EXIT_FAILURE if report["missing"] else 0


def _remove_from(data: Path, names: list[str]) -> RemovalReport:
    """Remove and block versions, even before the first build has created the cache."""
    with connect_to_node(data) as node:
        try:
            return node.post("rm", {"modules": names})
        except NoStore:
            _create_cache(data)
            return node.post("rm", {"modules": names})


def _create_cache(data: Path) -> None:
    """Create the cache and say so, because a block in a mistyped directory protects no build. Raises UserError."""
    from p2pmods.cli.client.stopped_node import opened_store  # Imported late, because they are slow to load.
    from p2pmods.store.datadir.lifecycle import unrelated_names

    hint = "check `--data` and P2PMODS_DATA"
    with suppress(OSError):  # It is missing, or the store reports the problem.
        if unrelated_names(data):
            raise UserError(f"cannot block anything: {data} is not a data directory", hint=hint)
    with opened_store(data, None, may_create=True):
        warn(f"no node has used {data} yet, and a block applies only there{HINT}if you expected a cache, {hint}")


def _print_missing(name: str, *, is_blocked: bool) -> None:
    shown = printable(name)
    if is_blocked:
        echo_err(f"p2pmods: {shown} is not in the cache, but it is now blocked")
        print_messages(block_hints(name.partition("@")[0]))
        echo_err(f"hint: to unblock it, run `{suggest(f'get {shown}')}`")
    else:
        echo_err(f"p2pmods: cannot block {shown}: it is not in the cache, and the running node is too old")
        echo_err(f"hint: restart the node (run `{suggest('stop')}`, then start it again) and retry")
