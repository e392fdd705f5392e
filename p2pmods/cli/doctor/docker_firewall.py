"""Check whether the firewall lets containers reach the node.

Only root can read the rules or connect from a container, so the evidence is the node's record of the containers that
have connected since the rules last changed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from p2pmods.base.problems import Problem
from p2pmods.base.suggested_commands import quoted
from p2pmods.base.system.files import modified_at
from p2pmods.cli.doctor.finding import passed, skipped
from p2pmods.config.settings import docker
from p2pmods.node.control.health import failed, notice

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.config import Config
    from p2pmods.node.control.health import Finding

_NAME: Final = "containers"
_UFW_FILES: Final = ("ufw.conf", "user.rules", "before.rules", "../default/ufw")


def check_docker_firewall(config: Config, port: int | None) -> Iterator[Finding]:
    """Yield the row for a node that serves Docker's bridges on `port`, and nothing for any other node."""
    if not config.docker or not port or isinstance(bridges := docker.find_bridges(config), Problem):
        return
    existing = [bridge.firewall_name for bridge in bridges]
    names = list(dict.fromkeys([*existing, docker.USER_BRIDGES]))
    if not docker.is_ufw_enabled():
        needed = f"TCP port {port} on {' and '.join(names)}"
        yield skipped(_NAME, f"not checked (ufw is off; any other firewall must allow {needed})")
        return
    changed_at = max(modified_at(docker.UFW_DIRECTORY / name) for name in _UFW_FILES)
    untested = [
        name for name in names if modified_at(docker.connection_marker(config.data, name, port)) <= changed_at
    ]
    if set(existing).isdisjoint(untested):
        yield passed(_NAME, "containers have connected since ufw's rules last changed")
        return
    text = f"ufw may block containers on {' and '.join(untested)}: none has connected since its rules last changed"
    rules = " && ".join(f"sudo ufw allow in on {quoted(name)} to any port {port} proto tcp" for name in untested)
    severity = failed if untested == names else notice
    yield severity(_NAME, text, f"run `{rules}`, then build once without `--network host`")
