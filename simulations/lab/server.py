"""Check a team server: seeds with HTTPS, tokens and rules, and one S3 server, used through the real `go` command.

Everything runs in one network namespace, which can reach nothing but a copy of Caddy's modules and of their records
in the real checksum database.
"""

from __future__ import annotations

import os
import shutil
import signal
import ssl
import time
from base64 import b64encode
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from http.client import HTTPSConnection
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.testing.modzips import make_module_zip
from simulations.bench.children import BenchFailed
from simulations.bench.minio import NAME, SECRET_KEY, running_minio
from simulations.bench.nodes import running_node
from simulations.bench.plan import Distance
from simulations.bench.remote_upstream import far_upstream, upstream_cut_off, upstream_requests
from simulations.bench.team_server import (
    LARGE,
    PRIVATE_PATTERN,
    SUBSET,
    create_token,
    go_client,
    https_settings,
    https_url,
    requiring,
    wait_uploaded,
)
from simulations.bench.upstream import go_mod
from simulations.bench.workspace import Proxy
from simulations.lab.machines import wait_until
from simulations.lab.netns import limited_loopback
from simulations.lab.office import Check

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from contextlib import AbstractContextManager
    from pathlib import Path

    from simulations.bench.graphs import Graph
    from simulations.bench.minio import Minio
    from simulations.bench.nodes import BenchNode
    from simulations.bench.remote_upstream import Mirror
    from simulations.bench.team_server import GoClient
    from simulations.bench.workspace import Workspace

UPSTREAM: Final = Distance(2, 1000, rounds=1)
PREFIX: Final = "team"  # In the bucket.
FIRST: Final = 3443  # The seeds' HTTPS ports.
SECOND: Final = 3444
BUILDS: Final = 8  # That list both seeds with a pipe while one is killed.
LAN_MBIT: Final = 800  # During the kill. It keeps the large zip in transit for long enough.
KILL_TIMEOUT: Final = 120.0  # Seconds for the builds to reach the moment of the kill.
RELOAD_TIMEOUT: Final = 10.0  # Seconds for a changed file to take effect.
PRIVATE: Final = ModuleVersion(f"{PRIVATE_PATTERN}/billing", "v1.0.0")
DENIED: Final = ModuleVersion("github.com/google/uuid", "v1.6.0")
REASON: Final = "SEC-123: use v1.7.0 or later"
RULE: Final = f'[[deny]]\nmodule = "{DENIED.path}"\nversions = ">=v1.5.0 <v1.7.0"\nreason = "{REASON}"\n'


@dataclass(frozen=True, slots=True)
class Site:
    """The upstream and the S3 server of one case, its seeds' directories under `base`, and the results so far."""

    workspace: Workspace
    mirror: Mirror
    minio: Minio
    base: Path
    checks: list[Check] = field(default_factory=list)

    @contextmanager
    def seed(self, name: str, port: int, peers: Sequence[BenchNode] = ()) -> Iterator[BenchNode]:
        """Run a seed on the bucket, with HTTPS on `port` and the tokens that all seeds share."""
        environ = {"P2PMODS_SEED": "true", "P2PMODS_TOKENS_FILE": str(self.base / "tokens.json")}
        environ |= {"P2PMODS_PRIVATE": PRIVATE_PATTERN} | self.minio.settings(PREFIX)
        environ |= https_settings(self.workspace, port)
        addresses = tuple(peer.peer_address() for peer in peers)
        data, proxy = self.base / name, self.mirror.proxy
        with running_node(self.workspace, data, proxy, peers=addresses, environ=environ) as node:
            try:
                yield node
            finally:
                (self.base / f"{name}.log").write_text(node.child.error_output())

    def go(
        self, graph: Graph, goproxy: str, token: str, *arguments: str, go_sum: bool = True
    ) -> AbstractContextManager[GoClient]:
        """Start `go mod download` with these further arguments, on a new machine."""
        proxy = Proxy(goproxy, self.mirror.proxy.gosumdb)
        return go_client(self.workspace, graph, proxy, "mod", "download", *arguments, token=token, go_sum=go_sum)

    def download(self, graph: Graph, port: int, token: str, *arguments: str) -> str:
        """Run `go mod download` through one seed. Return its error message, or an empty string."""
        with self.go(graph, https_url(port), token, *arguments) as client:
            return client.failure()

    def record(self, name: str, result: object, target: object, *, passed: bool | None = None) -> None:
        """Add a result. Unless `passed` is given, it must equal the target."""
        self.checks.append(Check.of(name, result, target, passed=passed))

    def expect(self, name: str, failure: str, *words: str) -> None:
        """Record that a command succeeded, or with `words`, that it failed with a message that has all of them."""
        passed = all(word in failure for word in words) if words else not failure
        self.record(name, failure or "passes", f"fails with {words[0]}" if words else "passes", passed=passed)


@contextmanager
def open_site(local: Workspace, mirror: Mirror, base: Path) -> Iterator[Site]:
    base.mkdir(parents=True)
    with far_upstream(local, mirror.modules, UPSTREAM) as workspace, running_minio(workspace) as minio:
        site = Site(workspace, mirror, minio, base)
        yield site
        site.record("logs with the bucket's key", sum(SECRET_KEY in log.read_text() for log in base.glob("*.log")), 0)


def recover(site: Site) -> None:
    """Fill a bucket through two seeds, lose both and the upstream, and download everything from a new seed."""
    workspace, caddy = site.workspace, site.mirror.graph
    with site.seed("a", FIRST) as first, site.seed("b", SECOND, [first]) as second, ExitStack() as stack:
        token = create_token(first, "ci")
        clients = [stack.enter_context(site.go(caddy, https_url(port), token)) for port in (FIRST, SECOND)]
        site.expect("Caddy's modules through both seeds at once", "".join(client.failure() for client in clients))
        for seed in (first, second):
            wait_uploaded(workspace, seed)
        needed = {file.relative_to(clients[0].downloads).as_posix() for file in _module_files(clients[0].downloads)}
    site.record(f"of the {len(needed)} files, missing from the bucket", len(needed - site.minio.keys(PREFIX)), 0)
    for seed in (first, second):
        shutil.rmtree(seed.data)

    before = upstream_requests(workspace)
    with upstream_cut_off():
        with site.seed("new", FIRST) as seed:
            _check_verified_download(site, "a new seed", https_url(FIRST), token)
            unverified = seed.wait_proven(workspace.plan.proof_deadline) > workspace.plan.proof_deadline
            site.record("the new seed has unverified files", unverified, False)
        site.minio.allow_anonymous_reads()
        _check_verified_download(site, "the bucket as a static proxy", f"{site.minio.endpoint}/{NAME}/{PREFIX}", "")
    site.record("requests that reached the upstream", (upstream_requests(workspace) - before).total(), 0)


def _check_verified_download(site: Site, name: str, goproxy: str, token: str) -> None:
    """Download Caddy's modules without a go.sum, so that `go` checks each one against the checksum database."""
    with site.go(site.mirror.graph, goproxy, token, go_sum=False) as client:
        site.expect(f"{name}: `go mod download` offline, without go.sum", client.failure())
        seconds = time.monotonic() - client.child.started
        zips = len(list(client.downloads.rglob("*.zip")))
        records = len(list(client.downloads.glob("sumdb/*/lookup/**/*@*")))
    result = f"{records} for {zips} zips, in {seconds:.1f} s"
    site.record(f"{name}: checksum records that `go` verified", result, "one per zip", passed=records >= zips > 0)


def _module_files(downloads: Path) -> list[Path]:
    return [file for kind in FileKind for file in downloads.rglob(f"@v/*.{kind.value}")]


def fail_over(site: Site) -> None:
    """Kill the first of two seeds while it is sending a large zip to builds that list both."""
    graph = requiring(site.workspace, site.mirror, SUBSET)
    first_url, second_url = https_url(FIRST), https_url(SECOND)
    piped = f"{first_url}|{second_url}"
    large = FileKey(LARGE, FileKind.ZIP).url_path
    half = (site.mirror.modules / large).stat().st_size // 2
    with site.seed("a", FIRST) as first, site.seed("b", SECOND, [first]), ExitStack() as stack:
        token = create_token(first, "ci")
        site.expect("a build before the kill", site.download(graph, FIRST, token))
        wait_uploaded(site.workspace, first)
        stack.enter_context(upstream_cut_off())
        stack.enter_context(limited_loopback(LAN_MBIT))
        with_comma = stack.enter_context(site.go(graph, f"{first_url},{second_url}", token))
        without_sum = stack.enter_context(site.go(graph, piped, token, go_sum=False))
        wait_until((without_sum.downloads / "sumdb").exists, KILL_TIMEOUT, 0.01)
        for control in (with_comma, without_sum):  # Pause them, or they could finish before the kill.
            os.killpg(control.child.pid, signal.SIGSTOP)
        builds = [stack.enter_context(site.go(graph, piped, token, "-x")) for _ in range(BUILDS)]
        wait_until(lambda: sum(0 < _received(b, large) < half for b in builds) >= BUILDS // 2, KILL_TIMEOUT, 0.01)
        first.child.kill()
        for control in (with_comma, without_sum):
            os.killpg(control.child.pid, signal.SIGCONT)
        failures = [failure for build in builds if (failure := build.failure())]
        site.expect(f"{BUILDS} builds with `a|b` during the kill of a", "".join(failures[:1]))
        restarted = sum(build.child.error_output().count(f"/{large}: 200 OK") == 2 for build in builds)
        site.record("those that lost the 39 MB zip halfway", restarted, "at least 1", passed=restarted > 0)
        site.expect("control: a build with `a,b`", with_comma.failure(), first_url)
        # The `go` command chooses one proxy for the checksum database, and keeps it until it exits.
        site.expect("limit of `go`: `a|b` without go.sum", without_sum.failure(), f"{first_url}/sumdb/")
        with site.go(graph, piped, token, go_sum=False) as later:
            site.expect("the same command, started after the kill", later.failure())


def _received(client: GoClient, path: str) -> int:
    """Return the bytes that `go` has received of a zip that it is still downloading."""
    target = client.downloads / path
    with suppress(FileNotFoundError):
        return sum(file.stat().st_size for file in target.parent.glob(f"{target.name}*.tmp"))
    return 0


def control_access(site: Site) -> None:
    """Try a revoked token, a public-only token on a private module, and a denied range."""
    graph = requiring(site.workspace, site.mirror, [DENIED])
    with site.seed("a", FIRST) as seed:
        public, private = create_token(seed, "ci"), create_token(seed, "dev", "--private")
        site.expect("no token", site.download(graph, FIRST, ""), "401")
        site.expect("a public module with a public-only token", site.download(graph, FIRST, public))

        _publish(site, seed)
        site.expect("a private module with a private token", site.download(graph, FIRST, private, str(PRIVATE)))
        site.expect("the same with a public-only token", site.download(graph, FIRST, public, str(PRIVATE)), "403")

        seed.command("token", "revoke", "ci")
        _expect_soon(site, "a revoked token", graph, public, "401")
        site.expect("another token", site.download(graph, FIRST, private))

        (seed.data / "config.toml").write_text(RULE)
        _expect_soon(site, "a cached version in a range that was just denied", graph, private, "403", REASON)
        proxy = Proxy(https_url(FIRST), site.mirror.proxy.gosumdb)
        with go_client(site.workspace, graph, proxy, "mod", "graph", token=private) as client:
            site.expect("`go mod graph`, which needs only its go.mod", client.failure())
        wait_uploaded(site.workspace, seed)
    leaked = [key for key in (*site.minio.keys(PREFIX), *upstream_requests(site.workspace)) if PRIVATE_PATTERN in key]
    site.record("private paths in the bucket or sent upstream", len(leaked), 0)
    files = [file.read_bytes() for file in site.base.rglob("*") if file.is_file()]
    site.record("files with a token", sum(token.encode() in file for file in files for token in (public, private)), 0)


def _expect_soon(site: Site, name: str, graph: Graph, token: str, *words: str) -> None:
    """Expect a download to fail once the seed has noticed a changed file."""
    with suppress(BenchFailed):
        wait_until(lambda: bool(site.download(graph, FIRST, token)), RELOAD_TIMEOUT)
    site.expect(name, site.download(graph, FIRST, token), *words)


def _publish(site: Site, seed: BenchNode) -> None:
    """Upload the private module over HTTPS, as a CI job would."""
    password = seed.command("publish", "--token").strip()
    headers = {"Authorization": "Basic " + b64encode(f"ci:{password}".encode()).decode()}
    context = ssl.create_default_context(cafile=site.workspace.authority)
    with closing(HTTPSConnection("127.0.0.1", FIRST, timeout=RELOAD_TIMEOUT, context=context)) as connection:
        body = make_module_zip(PRIVATE, {"go.mod": go_mod(PRIVATE.path)})
        connection.request("PUT", "/api/packages/team/go/upload", body, headers)
        site.record("status of a private module's upload", connection.getresponse().status, 201)


CASES: Final = {"recovery": recover, "failover": fail_over, "access": control_access}
