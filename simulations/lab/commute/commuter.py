"""A member's laptop and its twin, which has only `go`, goes everywhere with it and runs the same commands."""

from __future__ import annotations

import json
import shlex
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.lab.commute.network import Adapter
from simulations.lab.commute.oracle import Lan
from simulations.lab.day.catalog import go_source
from simulations.lab.year.disks import find_copies
from simulations.lab.year.origins import write_sources

if TYPE_CHECKING:
    from collections.abc import Sequence

    from simulations.lab.commute.oracle import Position
    from simulations.lab.day.site import Site
    from simulations.lab.workstation import Workstation
    from simulations.lab.year.oracle import Version

_BUILD: Final = "go list -deps ."  # It loads every package, but compiles none.
_COMMAND_TIMEOUT: Final = 90  # seconds
_TWIN_LEASE_OFFSET: Final = 100
_MAX_SHOWN_OUTPUT: Final = 900


def twin_name(name: str) -> str:
    return f"{name}-twin"


class Commuter:
    """`versions` lists what the laptop has, oldest first.

    A method that runs `go` returns the member's failure, or "". It raises BenchFailed if the twin fails, because the
    command would then check nothing.
    """

    def __init__(self, site: Site, name: str, web_proxy: str) -> None:
        self.name = name
        self.laptop = site.machines[name]
        self.via = site.via[self.laptop]
        self.adapter = Adapter(site.lab, self.laptop)
        self.versions: list[Version] = []
        self._twin = site.machines[twin_name(name)]
        self._twin_adapter = Adapter(site.lab, self._twin)
        self._modules = site.modules
        self._web_proxy = web_proxy
        self._exported: dict[str, str] = {}
        self._bytes_on_arrival = (0, 0)

    def leave_for(self, position: Position | None) -> None:
        self.adapter.leave_for(position)
        self._twin_adapter.leave_for(position and _beside(position))

    def arrive(self, position: Position) -> None:
        self._bytes_on_arrival = (self.adapter.used_bytes(), self._twin_adapter.used_bytes())
        self._twin_adapter.arrive(_beside(position))
        self.adapter.arrive(position)
        self._exported = {"GOMAXPROCS": "8"}
        if position.lan is Lan.OFFICE:
            self._exported |= dict.fromkeys(("HTTP_PROXY", "HTTPS_PROXY"), self._web_proxy)

    def bytes_since_arrival(self) -> tuple[int, int]:
        """Return the bytes of the member and of the twin."""
        own, twins = self._bytes_on_arrival
        return self.adapter.used_bytes() - own, self._twin_adapter.used_bytes() - twins

    def set_up(self, *arguments: str) -> str:
        """Run the laptop's only p2pmods command, and return its output."""
        return self.laptop.p2pmods(*arguments, "--private-via", self.via, "--yes", environ=self._exported)

    def node_pid(self) -> int:
        return int(json.loads((self.laptop.data / "node.json").read_text())["pid"])

    def stored(self, versions: Sequence[Version]) -> list[Version]:
        """Return those of `versions` whose files are in the node's data directory."""
        hashes = set(find_copies(self.laptop.data).values())
        return [version for version in versions if {version.zip_h1, version.mod_h1} <= hashes]

    def get(self, version: Version) -> str:
        """Add the latest version of a module to a project."""
        for machine in (self.laptop, self._twin):
            write_sources(machine.directory / "app", [])
            (machine.directory / "app/app.go").write_text(go_source("app", version.path))
        if failure := self._run_on_both(f"go get {version.path}", "app"):
            return failure
        if version.zip_h1 not in (self.laptop.directory / "app/go.sum").read_text():
            return f"{self.name}: go.sum lacks the hash of {version}"
        self.versions.append(version)
        return ""

    def build(self, new: Sequence[Version], cached: Sequence[Version]) -> str:
        """Build a project with a go.sum. `cached` gets into Go's module cache first, from local files."""
        for machine in (self.laptop, self._twin):
            line = f"GOPROXY={self._modules.as_uri()} GOSUMDB=off go mod download {' '.join(map(str, cached))}"
            machine.shell(line, machine.directory)
            write_sources(machine.directory / "service", [*new, *cached])
        failure = self._run_on_both(_BUILD, "service")
        if not failure:
            self.versions += [*new, *cached]
        return failure

    def build_alone(self, needs: Sequence[Version]) -> str:
        """Build a project with a go.sum, without the twin."""
        write_sources(self.laptop.directory / "pulled", needs)
        return self._run(self.laptop, _BUILD, "pulled")

    def clean_go_cache(self) -> None:
        for machine in (self.laptop, self._twin):
            machine.run_go("clean", "-modcache")
        self.versions = self.stored(self.versions)

    def close(self) -> None:
        self.adapter.close()
        self._twin_adapter.close()

    def _run_on_both(self, line: str, project: str) -> str:
        with ThreadPoolExecutor(1) as pool:
            twin = pool.submit(self._run, self._twin, line, project)
            failure = self._run(self.laptop, line, project)
        if twin.result():
            raise BenchFailed(twin.result())
        return failure

    def _run(self, machine: Workstation, line: str, project: str) -> str:
        variables = shlex.join(f"{name}={value}" for name, value in self._exported.items())
        command = f"env {variables} timeout {_COMMAND_TIMEOUT} {line} >/dev/null"
        done = machine.shell(command, machine.directory / project, check=False)
        output = done.stdout.strip()[-_MAX_SHOWN_OUTPUT:]
        return f"{machine.name}: `{line}` exits with {done.returncode}:\n{output}" if done.returncode else ""


def _beside(position: Position) -> Position:
    lease, vpn_lease = position.lease + _TWIN_LEASE_OFFSET, position.vpn_lease + _TWIN_LEASE_OFFSET
    return replace(position, lease=lease, vpn_lease=vpn_lease)
