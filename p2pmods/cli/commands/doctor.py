"""`p2pmods doctor`: what can be wrong, a line each, from go's settings, the disk, and the node's status."""

from __future__ import annotations

import os
import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from p2pmods.cli.client import find_node
from p2pmods.cli.commands.status import status_of
from p2pmods.cli.context import data_directory
from p2pmods.cli.disk_check import check_disk
from p2pmods.cli.finding import Finding, fine, reset_go, set_go, wrong
from p2pmods.cli.goproxy_setting import shown_value
from p2pmods.cli.node_findings import no_checksums, node_findings
from p2pmods.cli.output import FailureLine, plural, say, say_json
from p2pmods.cli.port_holder import find_listener
from p2pmods.config.gosettings import GoSettings
from p2pmods.config.load import GO_KEYS, load_config
from p2pmods.config.pattern_text import BY_NODE, problem_of_gos, understand
from p2pmods.config.private_lists import GO_NAMES
from p2pmods.config.saved_port import LISTEN_PORT_FILE
from p2pmods.config.setup_record import read_setup_record
from p2pmods.config.swarm_patterns import why_too_wide
from p2pmods.errors import P2pmodsError, UserError, printable
from p2pmods.goenv import go_env_reader
from p2pmods.hints import hint

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from p2pmods.cli.client import RunningNode
    from p2pmods.config import Config


def doctor(data: Path | None, *, as_json: bool) -> int:
    """Print what was found; 1 when something is wrong. Never starts a node."""
    findings = list(_findings(data))
    if as_json:
        say_json(
            {"checks": [{"name": f.name, "ok": f.cure is None, "text": f.text, "cure": f.cure} for f in findings]}
        )
    else:
        tick, cross = _marks(sys.stdout.encoding)
        width = max(len(finding.name) for finding in findings)
        for finding in findings:
            name = finding.name.ljust(width)
            if finding.cure is None:
                say(f"{tick} {name}  {finding.text}")
            else:
                say(FailureLine(f"{cross} {name}  {finding.text}"))
                say(f"{' ' * (len(cross) + width)}   {finding.cure}")
    return int(any(finding.cure is not None for finding in findings))


def _marks(encoding: str | None) -> tuple[str, str]:
    try:
        "✓✗".encode(encoding or "ascii")
    except (UnicodeError, LookupError):
        return "ok", "NO"
    return "✓", "✗"


def _findings(data: Path | None) -> Iterator[Finding]:
    directory, go = data_directory(data), _go_env()
    try:
        config = load_config({"data": str(directory)}, os.environ, lambda: go)
        node = find_node(directory)
        report = status_of(directory)
    except P2pmodsError as error:  # a wrong setting, a node that does not answer, a store in use or damaged
        yield wrong("node", str(error), f"mend that first, then {hint('doctor')} again")
        return
    yield check_notices(config.notices)
    yield check_port(config, node)
    yield check_goproxy(config, go or {}, node)
    yield check_goflags(go or {})
    yield check_private(go or {})
    yield check_certificates(os.environ)
    yield check_disk(directory, report["trouble"])
    alarms = len(report["alarms"])
    yield wrong("alarms", plural(alarms, "alarm"), hint("alarms")) if alarms else fine("alarms", "none")
    if node is not None:
        yield from node_findings(report, config)
    elif config.sumdb is None:
        yield no_checksums(config)


def _go_env() -> Mapping[str, str] | None:
    """What `go env` says; None without a go command."""
    try:
        return go_env_reader((*GO_KEYS, "GOFLAGS"), os.environ)()
    except UserError:  # a version manager's `go` outside a project
        return GoSettings(os.environ).like_go_env()


def check_notices(notices: tuple[str, ...]) -> Finding:
    """What `up` says of the settings when it starts."""
    others = [text for text in notices if "matches no module path" not in text]  # see check_private
    if others:
        return wrong("settings", others[0], f"{hint('config')} shows where each comes from")
    return fine("settings", "all understood")


def check_port(config: Config, node: RunningNode | None) -> Finding:
    """Whether a node could listen."""
    if node is not None:
        return fine("port", f"a node answers at {node.api}")
    holder = find_listener(config.listen.host, config.listen.port) if config.listen.port else None
    if holder is not None and config.origins["listen"] in ("default", LISTEN_PORT_FILE):
        return fine("port", f"{config.listen} is in use by {holder}; your node will pick a free port")
    if holder is not None:
        other = f"{str(config.listen).rpartition(':')[0]}:{config.listen.port - 1}"
        cure = f"stop that, or export P2PMODS_LISTEN={other}"
        return wrong("port", f"{config.listen} is taken by {holder}", cure)
    return fine("port", f"{config.listen} is free; no node runs")


def check_goproxy(config: Config, go: Mapping[str, str], node: RunningNode | None) -> Finding:
    """Whether go asks the node that `setup` put before its proxies, and finds it there."""
    record, value = read_setup_record(config.data), go.get("GOPROXY", "")
    shown = printable(shown_value(value, config), 300)
    if go.get("GONOPROXY") == BY_NODE and (record is None or not record.strict or value != record.written):
        return wrong("GOPROXY", f"go names private modules to {shown}", reset_go("GONOPROXY", BY_NODE.__eq__))
    if record is None and value == config.texts["upstream"] == "off":
        return wrong("GOPROXY", "off has go download nothing", reset_go("GOPROXY", "off".__eq__))
    if record is None:
        return fine("GOPROXY", f"{shown or 'no go command'}; {hint('setup')} puts the node before it")
    if go and value != record.written:
        return wrong("GOPROXY", f"go asks {shown}, and not the node", hint("setup"))
    if node is None:
        start = f"{hint('up')}, or for each login: {hint('service install')}"
        return wrong("GOPROXY", f"`go` uses {record.node} first, but your node is not running", start)
    if urlsplit(node.api).port != urlsplit(record.node).port:
        is_set_up = config.listen.port == urlsplit(record.node).port
        cure = f"{hint('stop')}, then start it again" if is_set_up else hint("setup")
        return wrong("GOPROXY", f"go asks {record.node}, and the node is at {node.api}", cure)
    if config.cooldown and not record.strict:
        text = "where the node's cooldown hides a whole module, go gets it from the next proxy"
        return wrong("GOPROXY", text, hint("setup --strict"))
    return fine("GOPROXY", "go asks the node first")


def check_goflags(go: Mapping[str, str]) -> Finding:
    """Whether go asks a proxy at all."""
    flags = go.get("GOFLAGS", "")
    if _has_vendor(flags):
        text = "-mod=vendor has go read vendor/ alone, and ask no proxy"
        return wrong("GOFLAGS", text, reset_go("GOFLAGS", _has_vendor))
    return fine("GOFLAGS", printable(flags) or "none")


def _has_vendor(flags: str) -> bool:
    return "-mod=vendor" in flags.split()


def check_private(go: Mapping[str, str]) -> Finding:
    """Whether GOPRIVATE and the like name what they should."""
    for name in GO_NAMES:
        found = _wrong_patterns(name, go.get(name, ""))
        if found is not None:
            text, meant = found
            cure = set_go(name, meant) if meant else reset_go(name, partial(_wrong_patterns, name))
            return wrong(name, text, cure)
    return fine("GOPRIVATE", printable(go.get("GOPRIVATE", "")) or "no patterns")


def _wrong_patterns(name: str, text: str) -> tuple[str, str] | None:
    """What is wrong with the value of GOPRIVATE or the like, and what was meant; None when nothing is."""
    if (problem := problem_of_gos(name, text)) is not None:
        return problem.partition(": write ")[0], ",".join(understand(text).patterns)
    for pattern in filter(None, text.split(",")):
        if why_too_wide(pattern) is not None:
            lost = "come past every proxy" if name == "GONOPROXY" else "are not checked, nor given by peers"
            shown = f"{printable(pattern)!r} matches public modules, which {lost}"
            return shown, ",".join(p for p in text.split(",") if not why_too_wide(p))
    return None


def check_certificates(environ: Mapping[str, str]) -> Finding:
    """Whether the files are there that should vouch for servers."""
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        for place in filter(None, environ.get(name, "").split(os.pathsep)):
            if not Path(place).exists():
                return wrong(name, f"{printable(place)} is not there, so no server can be trusted", f"unset {name}")
    return fine("SSL_CERT_FILE", printable(environ.get("SSL_CERT_FILE", "")) or "the system's certificates")
