"""Runs the scripts with `go` alone, to learn which of them pass and use a proxy."""

from __future__ import annotations

import json
from ipaddress import IPv4Address
from typing import TYPE_CHECKING, Final, NamedTuple

from simulations.go_scripts.servers import recording_relay
from simulations.go_scripts.suite import PROXY_ADDRESS, PROXY_URL

if TYPE_CHECKING:
    from collections.abc import Sequence

    from simulations.go_scripts.scripts import Script
    from simulations.go_scripts.suite import Suite

_FIRST_ADDRESS: Final = IPv4Address("127.1.0.1")


class Baseline(NamedTuple):
    """What a script does with `go` alone. One that is skipped may use a proxy before it reaches its `skip`."""

    verdict: str
    uses_proxy: bool


def load_baselines(suite: Suite, scripts: Sequence[Script]) -> dict[Script, Baseline]:
    """Return the baseline of each script. Only those that have none in the work directory are run."""
    file = suite.work / "alone.json"
    saved = json.loads(file.read_text()) if file.exists() else {}
    if missing := [script for script in scripts if script.name not in saved]:
        saved |= _measure(suite, missing)
        file.write_text(json.dumps(saved))
    return {script: Baseline(*saved[script.name]) for script in scripts}


def _measure(suite: Suite, scripts: Sequence[Script]) -> dict[str, Baseline]:
    # Each script reaches the proxy under its own loopback address, which shows who sent a request.
    addresses = {script: str(_FIRST_ADDRESS + index) for index, script in enumerate(scripts)}
    contacted: set[str] = set()
    with recording_relay(contacted.add) as port:
        texts = {
            script.name: script.alone(PROXY_URL.replace(PROXY_ADDRESS, f"{address}:{port}"))
            for script, address in addresses.items()
        }
        results = suite.run(texts, suite.work / "alone")
    baselines = {}
    for script, address in addresses.items():
        verdict = results[script.name].verdict
        uses_own_proxy = script.changes_proxies and verdict == "PASS"
        baselines[script.name] = Baseline(verdict, address in contacted or uses_own_proxy)
    return baselines
