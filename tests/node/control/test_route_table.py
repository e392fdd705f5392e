"""The table of control routes, which its handlers fill when they are imported."""

from __future__ import annotations

import subprocess
import sys
from importlib import import_module

import pytest

from p2pmods.node.control.route_table import ROUTES

pytestmark = pytest.mark.slow


def test_a_dashboard_key_permits_only_these_reads():
    import_module("p2pmods.node.api.control")
    names = ("live", "status", "projects", "held", "refused", "why", "alarms", "config", "teams", "git-hosts")
    assert {key for key, route in ROUTES.items() if route.allows_dashboard} == {("GET", name) for name in names}


def test_a_stopped_node_has_its_routes_without_importing_the_api():
    script = """
import sys
from p2pmods.cli.client.stopped_node import ROUTES
assert ("GET", "status") in ROUTES
assert "p2pmods.node.api" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", script], check=True)
