"""A sample status report for `p2pmods doctor` to diagnose."""

from __future__ import annotations

from typing import Any

from p2pmods.cli.client.older_nodes import add_codes
from p2pmods.cli.report.mesh import swarms_of

PUBLIC = {"name": "public", "members": 1, "address": "10.0.0.5:3071"}


def make_report(**changes: Any) -> dict[str, Any]:
    """Return the status of a node that has run for a minute. Names in `changes` separate nested keys with `__`."""
    report: dict[str, Any] = {
        "api": "http://127.0.0.1:3070",
        "go": {"set_up": True, "uses_node": True, "strict": False},
        "settings": {"detects_metered": True},
        "alarms": [],
        "failures": [],
        "trouble": None,
        "uptime_s": 60.0,
        "peer": "10.0.0.5:3071",
        "held": {"unproven": 3},
        "upstream": {"state": "online"},
        "sumdb": {"name": "sum.golang.org", "state": "ok", "problem": None},
        "mesh": {
            "state": "on",
            "problem": None,
            "swarm": "public",
            "role": "director",
            "mdns": True,
            "unreached": [],
            "reluctance": None,
            "offered": 0,
        },
        "swarms": [PUBLIC],
        "peers": [
            {"state": "alive", "node_id": "fpqapaj7xx", "name": "ada-laptop", "version": "9.9", "swarm": "public"}
        ],
        "health": {
            "clock_error": 2.0,
            "failing": [],
            "captive": False,
            "mdns": None,
            "silent": 0,
            "vpn": "beside",
            "outdated": [],
        },
    }
    for name, value in changes.items():
        *parts, last = name.split("__")
        parent = report
        for part in parts:
            parent = parent[part]
        parent[last] = value
    return add_codes(report) | {"swarms": swarms_of(report)}  # It has no codes, like that of an older node.
