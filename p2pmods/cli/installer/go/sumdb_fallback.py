"""Detect a GOPROXY with which `go` cannot reach the checksum database while the node is stopped.

`go` connects to the database itself only if every proxy responds "not found" to `/sumdb/NAME/supported`, or if the
list reaches `direct` (dbClient.initBase and TryProxies in cmd/go). A refused connection to the node outranks a later
404, so `go` gives up. No setting avoids that: `direct` bypasses the proxy's blocks, and a URL in GOSUMDB bypasses
either the node, which verifies modules offline, or the database.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from p2pmods.base.errors import MalformedData, NotFound
from p2pmods.base.problems import Problem
from p2pmods.cli.installer.service.activation import held_address
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.goproxy import parse_goproxy
from p2pmods.go.gomod.gosumdb import PUBLIC_NAME, parse_gosumdb

if TYPE_CHECKING:
    from p2pmods.config import Config
    from p2pmods.config.state.setup_record import SetupRecord


def fallback_problem(config: Config, record: SetupRecord | None) -> Problem | None:
    """Return a warning if the fallback proxies are known not to serve the checksum database. This asks them.

    There is no problem if the service manager holds the port, because a request then starts the node.
    """
    if record is None or record.strict or config.offline or held_address(config.data) is not None:
        return None
    go = GoSettings(os.environ)
    try:
        steps, sumdb = parse_goproxy(record.upstream), parse_gosumdb(go.get("GOSUMDB") or PUBLIC_NAME)
    except MalformedData:
        return None
    urls = [step.url for step in steps if step.url is not None]
    if not urls or steps[-1].kind == "direct" or sumdb is None or sumdb.url is not None:
        return None
    import trio  # Imported late, because they are slow to load and most lists end in `direct`.

    from p2pmods.base.logs import discard_logs
    from p2pmods.sources.upstream.proxy_probe import probe_proxies

    discard_logs()
    errors = trio.run(probe_proxies, urls, sumdb.name, os.environ)
    if not all(isinstance(error, NotFound) for error in errors.values()):
        return None
    return Problem(
        f"while the node is stopped, `go` cannot verify a module that is not in go.sum yet, because "
        f"{steps[0].redacted} does not serve the checksum database",
        f"keep the node running, or ask the proxy's administrator to serve {sumdb.name}",
    )
