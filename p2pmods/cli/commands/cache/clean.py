"""`p2pmods clean`: free disk space, through the running node or directly on disk."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.base.logs import discard_logs
from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.client.node_or_disk import connect_to_node
from p2pmods.cli.client.settings_and_store import NoStore, data_directory
from p2pmods.cli.options import data_option, json_option
from p2pmods.cli.terminal.output import echo, echo_json, labeled, plural, size, table

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.base.reports.common import TrafficReport
    from p2pmods.base.reports.modules import CleanReport

TIMEOUT: Final = 3600.0  # Seconds. A seed may have hundreds of thousands of zips.


@data_option
@json_option
def clean(data: Path | None, *, as_json: bool) -> None:
    """Keeps what your projects and your teammates need, what was published, and what may not be available again:
    private modules, imported ones and those from version control. Go's module cache is not changed. The node does
    not have to be running.

    Examples:
      p2pmods clean
    """
    discard_logs()  # Without a running node, this process sends the requests to the upstream.
    try:
        with connect_to_node(data_directory(data)) as node:
            report: CleanReport = node.post("clean", {}, timeout=TIMEOUT)
    except NoStore:
        from p2pmods.node.control.cleaning import empty_report

        report = empty_report()
    if as_json:
        echo_json(report)
        return
    echo(f"Freed {_amount(report['freed'])}." if report["freed"]["bytes"] else "There is nothing to free.")
    reason = "while the upstream is unavailable" if report["offline"] else "that may not be available again"
    linked = report.get("linked")  # An older node does not report it.
    kept = (
        (report["projects"], "for your projects"),
        (report["team"], "for your teammates"),
        (report["irreplaceable"], reason),
        (linked, "shared with Go's module cache"),
    )
    for line in table(
        labeled("Kept", [f"{_amount(total)} {why}" for total, why in kept if total and total["files"]]), indent="  "
    ):
        echo(line)
    if report["projects"]["files"] and not report["freed"]["files"]:
        echo(f"hint: to free a project's modules too, first run `{suggest('projects remove DIR')}`")
    if linked and linked["files"]:
        echo("hint: to free shared modules that no project needs, first run `go clean -modcache`")


def _amount(total: TrafficReport) -> str:
    return f"{size(total['bytes'])} ({plural(total['files'], 'module')})"
