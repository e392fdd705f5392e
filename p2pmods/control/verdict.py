"""Sums up a status report: whether p2pmods is working, and what needs the user's attention.

The node calls this for the dashboard. `p2pmods status` and `p2pmods doctor` call it too, because their shell may
override Go's settings and the node may be stopped or older. It therefore imports little and needs no new keys.
"""

from __future__ import annotations

import re
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from p2pmods.config.self_address import SelfAddresses
from p2pmods.config.setup_record import read_setup_record
from p2pmods.config.values import Address
from p2pmods.errors import MESH_OFF, NO_SWARM, SUMDB_OFF, UserError, printable
from p2pmods.suggested_commands import suggest

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from p2pmods.reports.mesh import SwarmReport
    from p2pmods.reports.status import AttentionItem, BucketReport, GoReport, HttpsReport, StatusReport, VerdictReport

PUBLIC: Final = "public"
DISK_HINT: Final = "free up disk space, or set P2PMODS_DATA to a directory on another disk"
DELIBERATELY_OFF: Final = (MESH_OFF, NO_SWARM, SUMDB_OFF)  # reasons why a node has no mesh that the user chose
RECENT_FAILURE_AGE: Final = 600.0  # Seconds for which a failed download needs attention.
CERTIFICATE_WARNING_PERIOD: Final = 24 * 3600.0  # Seconds. Short, because some certificates last only a few days.
_OTHER_SWARM: Final = "different swarm"  # in the reason why a connection to a node with another secret failed


def go_report(data: Path, goproxy: str, api: str | None) -> GoReport:
    """Return whether the value `goproxy` leads to the node of `data`. `api` is the node's URL if it is running."""
    record = None
    with suppress(UserError):  # `doctor` reports a damaged record.
        record = read_setup_record(data)
    first, *fallbacks = re.split("[,|]", goproxy.strip(" ,|"))
    if api is not None:
        url = urlsplit(api)
        uses_node = SelfAddresses(Address(url.hostname or "", url.port or 0)).matches(first.strip())
    else:
        uses_node = record is not None and SelfAddresses(Address("", 0), record.node).matches(first.strip())
    return {"set_up": record is not None, "uses_node": uses_node, "strict": uses_node and not fallbacks}


def teams(swarms: list[SwarmReport]) -> list[SwarmReport]:
    """Return the swarms other than the public one."""
    return [swarm for swarm in swarms if swarm["name"] != PUBLIC]


def is_untouched(report: StatusReport, go: GoReport) -> bool:
    """Return whether nothing is set up: no node has run, `go` is unchanged, and no team has been joined."""
    return report["node_id"] is None and not go["set_up"] and not teams(report.get("swarms", []))


def is_server(report: StatusReport) -> bool:
    """Return whether the node serves other machines, so that the `go` command on this one need not use it."""
    return "https" in report or report.get("serves_remote", False)


def verdict(report: StatusReport, go: GoReport) -> VerdictReport:
    """Sum up `report`. A stopped node that the next request would start counts as working."""
    is_available = report["api"] is not None or report.get("starts_on_demand", False)
    attention = list(_problems(report, go, is_available=is_available))
    if not is_available:
        text = "p2pmods is not set up yet." if is_untouched(report, go) else "p2pmods is not running."
        return {"ok": False, "text": text, "attention": attention}
    state = "is running" if report["api"] else "starts on demand"
    is_used = go["uses_node"] or is_server(report)
    if not is_used:
        text = f"p2pmods {state}, but `go` does not use it."
    elif count := len(attention):
        text = f"p2pmods {state}, but {count} {'thing needs' if count == 1 else 'things need'} attention."
    else:
        clients = "clients over HTTPS" if "https" in report else "clients on other machines"
        text = f"p2pmods {state}, and {'`go` uses it' if go['uses_node'] else f'serves {clients}'}."
    return {"ok": is_used and not attention, "text": text, "attention": attention}


def team_problem(team: SwarmReport) -> AttentionItem | None:
    """Return why a running node is cut off from `team`, or None if it is not."""
    name, unreached = printable(team["name"]), team.get("unreached", [])
    rejoin = f"ask a teammate for a new invite, and run `{suggest('join INVITE')}`"
    if team.get("is_secret_stale"):  # Other machines that missed the change may still be connected.
        return _item(f"team {name} has changed its secret, and this node did not get the new one", rejoin)
    if team["members"]:
        return None
    if team["address"] is None:
        return _item(f"the node is not connected to team {name}", f"run `{suggest('logs')}` to see why")
    if rejected := [entry for entry in unreached if _OTHER_SWARM in entry["reason"]]:
        address = printable(rejected[0]["address"])
        return _item(f"the secret of team {name} may be outdated: the node at {address} does not accept it", rejoin)
    if unreached:
        address, reason = printable(unreached[0]["address"]), _item(unreached[0]["reason"])["text"]
        return _item(
            f"no teammate in {name} is reachable ({address}: {reason})",
            f"check that a teammate's node is running; if one is, {rejoin}",
        )
    return _item(
        f"no teammate in {name} is online",
        f"start p2pmods on a teammate's machine, or invite one with `{suggest(f'swarm invite {name}')}`",
    )


def bucket_problem(bucket: BucketReport) -> AttentionItem | None:
    """Return why the node cannot use its bucket, or None if it can."""
    hint = "check that the bucket is reachable and not full, and that the node's credentials are valid"
    if (uploads := bucket["uploads"]) and uploads["problem"]:
        return _item(f"cannot upload to the bucket: {uploads['problem']}", hint)
    return _item(f"cannot read from the bucket: {bucket['problem']}", hint) if bucket["problem"] else None


def certificate_problem(https: HttpsReport) -> AttentionItem | None:
    """Return a warning if the HTTPS certificate has expired or is about to."""
    if (remaining := https["expires"] - time.time()) > CERTIFICATE_WARNING_PERIOD:
        return None
    state = "has expired" if remaining < 0 else "expires within a day"
    return _item(f"the HTTPS certificate {state}", "replace the files of `tls_cert` and `tls_key`")


def _problems(report: StatusReport, go: GoReport, *, is_available: bool) -> Iterator[AttentionItem]:
    """Yield the problems in `report`, the most important first."""
    if count := len(report["alarms"]):
        text = f"{count:,} security alarms, the latest" if count > 1 else "security alarm"
        yield _item(f"{text}: {report['alarms'][-1]['text']}", f"run `{suggest('alarms')}` to see what to do")
    if go["strict"] and not is_available:
        yield _item("`go` cannot download modules, because the node is its only proxy")
    if go["set_up"] and not go["uses_node"]:
        yield _item("GOPROXY no longer points to the node", f"run `{suggest('doctor')}` to find out why")
    if rules := report.get("rules"):
        if rules["problem"]:
            yield _item(rules["problem"], "correct config.toml")
        if (rules["deny"] or rules["allow"]) and go["set_up"] and go["uses_node"] and not go["strict"]:
            yield _item(
                "`go` can bypass the deny and allow rules, because it falls back to the next proxy after a refusal",
                f"run `{suggest('setup --strict')}`",
            )
    if trouble := report["trouble"]:
        yield _item(trouble, DISK_HINT)
    if report["api"] is not None:
        yield from _node_problems(report)


def _node_problems(report: StatusReport) -> Iterator[AttentionItem]:
    mesh, diagnose = report["mesh"], f"run `{suggest('doctor')}` for details"
    if (https := report.get("https")) and (expiry := certificate_problem(https)):
        yield expiry
    if (sumdb := report.get("sumdb")) and sumdb["problem"]:
        yield _item(f"checksum database: {sumdb['problem']}")
    if private := report.get("private"):
        yield from map(_item, private["problems"])
    if report["upstream"]["state"] == "offline":
        yield _item("the upstream is unreachable, so only cached modules and those of peers are available", diagnose)
    if (bucket := report.get("bucket")) and (failure := bucket_problem(bucket)):
        yield failure
    if mesh["state"] != "off":
        yield from filter(None, map(team_problem, teams(report.get("swarms", []))))
    elif (problem := _item(mesh["problem"] or ""))["text"] not in ("", *DELIBERATELY_OFF):
        yield _item(f"peer sharing is off: {problem['text']}", problem["hint"] or diagnose)
    if mesh["state"] == "paused":
        yield _item("uploads are paused", f"resume uploads with `{suggest('resume')}`")
    if failures := [entry for entry in report["failures"] if time.time() - entry["at"] < RECENT_FAILURE_AGE]:
        yield _item(
            f"a download failed recently: {failures[-1]['name']}", f"run `{suggest('status --verbose')}` for details"
        )


def _item(message: str, default_hint: str = "") -> AttentionItem:
    """Return the item for a message, which may end with a `hint:` line of its own."""
    text, _, hint = message.partition("\nhint: ")
    return {"text": printable(text, 500), "hint": printable(hint or default_hint, 500)}
