"""Sums up a status report: whether p2pmods is working. `health.py` finds what needs the user's attention.

The node calls this for the dashboard. `p2pmods status` and `p2pmods doctor` call it too, because their shell may
override Go's settings and the node may be stopped or older. It therefore imports little and needs no new keys.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from p2pmods.base.errors import UserError
from p2pmods.config.settings.self_address import SelfAddresses
from p2pmods.config.state.off_record import is_off
from p2pmods.config.state.setup_record import read_setup_record
from p2pmods.config.values.pattern_normalization import is_via_node
from p2pmods.config.values.team_patterns import (
    intersect_patterns,
    join_patterns,
    overlaps,
    split_patterns,
    subtract_patterns,
)
from p2pmods.config.values.values import Address
from p2pmods.go.gocmd.download_settings import DownloadSettings
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.node.control.outage import is_covered, outage_lines

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from p2pmods.base.reports.mesh import SwarmReport
    from p2pmods.base.reports.status import AttentionItem, GoReport, StatusReport, VerdictReport
    from p2pmods.go.gocmd.settings import GoSettings

PUBLIC: Final = "public"


def go_report(data: Path, values: Mapping[str, str], api: str | None) -> GoReport:
    """Return whether Go's `values` lead to the node of `data`. `api` is the node's URL if it is running."""
    record = None
    with suppress(UserError):  # `doctor` reports a damaged record.
        record = read_setup_record(data)
    url = urlsplit(api or "")
    # The record has a host name if `listen` does.
    recorded = record.node if record and (api is None or urlsplit(record.node).port == url.port) else None
    addresses = SelfAddresses(Address(url.hostname or "", url.port or 0), recorded)
    settings = DownloadSettings.of(values, addresses.matches)
    strict = settings.uses_node and not settings.has_alternatives
    go: GoReport = {
        "set_up": record is not None,
        "uses_node": settings.uses_node,
        "after_proxy": settings.uses_node and bool(settings.before),
        "strict": strict,
        "exposes_private": is_via_node(settings.no_proxy.text) and not strict,
    }
    if is_off(data):
        go["off"] = True
    return go


def go_status(data: Path, settings: GoSettings, report: StatusReport) -> GoReport:
    """Return the `go` section for `report`, with the route of its teams' private modules."""
    go = go_report(data, settings.current()[0], report["api"])
    go["via_git"] = str(via_git(shared_patterns(report), settings))
    return go


def via_git(private: Patterns, settings: GoSettings) -> Patterns:
    """Return patterns that cover the `private` paths that `go` requests from no proxy."""
    direct = settings.downloads().direct_patterns
    nested = intersect_patterns(private, direct)
    crossing = (item for item in split_patterns(private) if overlaps(item, subtract_patterns(direct, private)))
    return join_patterns(nested, *map(Patterns, crossing))


def shared_patterns(report: StatusReport) -> Patterns:
    """Return the private paths that this machine shares with its teams."""
    return join_patterns(*(Patterns(team.get("patterns") or "") for team in teams(report.get("swarms", []))))


def teams(swarms: list[SwarmReport]) -> list[SwarmReport]:
    """Return the swarms other than the public one."""
    return [swarm for swarm in swarms if swarm["name"] != PUBLIC]


def is_untouched(report: StatusReport, go: GoReport) -> bool:
    """Return whether nothing is set up: no node has run, `go` is unchanged, and no team has been joined."""
    return report["node_id"] is None and not (go["set_up"] or go.get("off")) and not teams(report.get("swarms", []))


def is_server(report: StatusReport) -> bool:
    """Return whether the node serves other machines, so that the `go` command on this one need not use it."""
    return "https" in report or report.get("serves_remote", False)


def is_available(report: StatusReport) -> bool:
    """Return whether the node is running, or would be started by the next request."""
    return report["api"] is not None or report.get("starts_on_demand", False)


def verdict(report: StatusReport, attention: list[AttentionItem]) -> VerdictReport:
    """Sum up `report`, which must have `go`, and the problems that were found in it."""
    go = report["go"]
    if not is_available(report):
        text = "p2pmods is not set up yet." if is_untouched(report, go) else "p2pmods is not running."
        return {"ok": False, "text": "p2pmods is off." if go.get("off") else text, "attention": attention}
    state = "is running" if report["api"] else "starts on demand"
    is_used = go["uses_node"] or is_server(report)
    if not is_used:
        text = f"p2pmods {state}, but `go` does not use it."
    elif count := len(attention):
        text = f"p2pmods {state}, but {count} {'thing needs' if count == 1 else 'things need'} attention."
    elif is_covered(report):
        text = "p2pmods is covering an outage."
    else:
        clients = "clients over HTTPS" if "https" in report else "clients on other machines"
        text = f"p2pmods {state}, and {'`go` uses it' if go['uses_node'] else f'serves {clients}'}."
    return {"ok": is_used and not attention, "text": text, "attention": attention, "outage": outage_lines(report)}
