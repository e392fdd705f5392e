"""The servers on loopback, which record the private module paths that they receive."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from simulations import upstream_faults
from simulations.bench.upstream import Publisher
from simulations.fake_upstream import FakeUpstream
from simulations.modzips import make_module_zip
from simulations.virtual.git_repos import GitHost

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.go.gomod.module import ModuleVersion

_PRIVATE_PATH: Final = re.compile(r"(?:git\.\w+\.example|\w+\.(?:com|org)/[\w-]+)/private[0-9]+")


def is_private(path: str) -> bool:
    return "/private" in path


class Servers:
    """Module proxies, a checksum database and a Git host. The caller runs the servers in `http`.

    PUBLIC has the public modules, COMPANY and the directory FILES the private ones, and MIRROR and Git have both.
    BROKEN always fails. INTERNET is the HTTP proxy for all other hosts, and forwards nothing.
    """

    def __init__(self, root: Path) -> None:
        self._public = Publisher("sum.test.example")
        self._private = Publisher()  # No server has its checksum database.
        self.sumdb = self._public.log
        self.http = {name: FakeUpstream() for name in ("PUBLIC", "COMPANY", "MIRROR", "BROKEN", "INTERNET")}
        self.http["SUMDB"] = FakeUpstream(sumdb=self.sumdb.respond)
        self.http["BROKEN"].fault("", upstream_faults.status(500))
        self.git = GitHost(root / "git")
        self.git_trace = root / "git-trace"
        self.git_trace.touch()
        self.git_config = root / "git-config"  # which every laptop includes
        self.git_config.write_text(f'[url "{self.git.root.as_uri()}/"]\ninsteadOf = https://\n')
        self.sums: dict[ModuleVersion, str] = {}
        self._files = root / "files"
        self._downloads: set[str] = set()

    @property
    def urls(self) -> dict[str, str]:
        return {name: server.url for name, server in self.http.items()} | {"FILES": self._files.as_uri()}

    def publish(self, module: ModuleVersion, files: dict[str, str]) -> None:
        """Put a module on the servers that should have it, and its go.sum lines into `sums`."""
        mod = files["go.mod"].encode()
        data = make_module_zip(module, {name: text.encode() for name, text in files.items()})
        self.git.commit(module.path, files, module.version)
        publisher, proxy = (self._private, "COMPANY") if is_private(module.path) else (self._public, "PUBLIC")
        publisher.publish(module, mod, data, self.http[proxy], self.http["MIRROR"])
        self.sums[module] = "".join(f"{line}\n" for line in publisher.sums[-2:])
        if not is_private(module.path):
            return
        (self._files / module.path / "@v").mkdir(parents=True, exist_ok=True)
        for path, content in self.http["COMPANY"].files.items():
            (self._files / path.lstrip("/")).write_bytes(content)

    def begin_outage(self) -> None:
        """Make every source of modules fail. Git then connects to INTERNET, except for the project itself."""
        self.git_config.write_text("")
        for server in self.http.values():
            server.fault("", upstream_faults.status(503))

    def has_served(self, module: ModuleVersion) -> bool:
        """Return whether anyone has downloaded a public module's zip from a proxy."""
        self._record_downloads()
        return f"/{module.path}/@v/{module.version}.zip" in self._downloads

    def forget_downloads(self) -> None:
        self._downloads.clear()

    def _record_downloads(self) -> None:
        self._downloads.update(self.http["PUBLIC"].requests, self.http["MIRROR"].requests)

    def take_private_paths(self) -> dict[tuple[str, str], str]:
        """Return a request for each server and private path that it has received since the last call."""
        requests = [("GIT", path) for path in re.findall(r"start \S*upload-pack (.*)", self.git_trace.read_text())]
        self.git_trace.write_text("")
        self._record_downloads()
        for name, server in self.http.items():
            requests += [(name, request.path) for request in server.log]
            server.log.clear()
        return {(name, path): request for name, request in requests for path in _PRIVATE_PATH.findall(request)}
