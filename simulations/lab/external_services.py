"""The services behind the uplink in some scenarios: a code host with a name and a certificate, and a sumdb."""

from __future__ import annotations

import json
import shutil
import subprocess
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trustme

from simulations.bench.children import BenchFailed, Child
from simulations.bench.workspace import ROOT, python
from simulations.lab import code_host, github, sumdb
from simulations.lab.machines import PROCESS_TIMEOUT
from simulations.lab.netns import UPSTREAM

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from p2pmods.go.gomod.module import ModuleVersion
    from simulations.lab.machines import Machine
    from simulations.lab.netns import Lab

CODE_HOST: Final = "code.lab.example"
# Reserved (RFC 7535) but globally routable, because a node does not contact a code host on an internal network.
_ADDRESS: Final = "192.31.196.1"
NETNS_CONFIG: Final = Path("/etc/netns")  # `ip netns exec NAME` mounts the files in this directory's NAME over /etc.
_GO_TIMEOUT: Final = 120.0


@dataclass(frozen=True, slots=True)
class ExternalServices:
    """A running code host and checksum database.

    The code host serves `repositories` for as long as the process `host` runs. `environ` makes programs trust its
    certificate.
    """

    lab: Lab
    repositories: Path
    host: Child
    environ: Mapping[str, str]
    modules: Mapping[str, str]  # Maps module paths to versions.

    @property
    def node_settings(self) -> list[str]:
        """The flags for a node that downloads from version control and uses this checksum database."""
        database = f"{sumdb.verifier_key()} http://{UPSTREAM}:{sumdb.PORT}"
        return ["--upstream", "direct", "--sumdb", database]


@contextmanager
def code_host_names(lab: Lab, *aliases: str) -> Iterator[None]:
    """Make the code host's name and its `aliases`, and no other, resolvable on every machine of the lab."""
    lab.upstream.run("ip", "addr", "add", f"{_ADDRESS}/32", "dev", "eth0")
    lab.router.run("ip", "route", "add", "default", "via", UPSTREAM)
    machines = (lab.upstream, lab.router, *lab.hosts)
    try:
        for machine in machines:
            directory = NETNS_CONFIG / machine.namespace
            directory.mkdir(parents=True)
            (directory / "hosts").write_text(f"127.0.0.1 localhost\n{_ADDRESS} {' '.join([CODE_HOST, *aliases])}\n")
            (directory / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        yield
    finally:
        for machine in machines:
            shutil.rmtree(NETNS_CONFIG / machine.namespace, ignore_errors=True)
        with suppress(OSError):
            NETNS_CONFIG.rmdir()


@contextmanager
def running_external_services(
    lab: Lab,
    base: Path,
    visitor: Machine,
    environ: Mapping[str, str],
    *,
    recorded: Sequence[ModuleVersion] = (),
    unrecorded: Sequence[ModuleVersion] = (),
) -> Iterator[ExternalServices]:
    """Run a code host, and a checksum database of the modules that `visitor` finds there. Requires `code_host_names`.

    `recorded` and `unrecorded` are libraries in addition to the usual ones. The database does not list the latter.
    """
    records = base / "records.json"
    with ExitStack() as stack:
        host, tls_environ = stack.enter_context(running_code_host(lab, base, environ))
        code_host.create_repositories(base / "repositories", CODE_HOST, [*recorded, *unrecorded])
        seen = hash_modules(visitor, tls_environ, recorded)
        records.write_text(json.dumps(seen))
        arguments = ["simulations.lab.sumdb", str(records), str(sumdb.PORT)]
        stack.enter_context(_service(lab, arguments, environ))
        modules = {path: version for path, version, *_ in seen}
        yield ExternalServices(lab, base / "repositories", host, tls_environ, modules)


@contextmanager
def running_code_host(lab: Lab, base: Path, environ: Mapping[str, str]) -> Iterator[tuple[Child, dict[str, str]]]:
    """Serve `base`/repositories. Yield the process, and the variables that make programs trust it."""
    base.mkdir(parents=True)
    authority = trustme.CA()
    certificate = authority.issue_cert(CODE_HOST, github.GITHUB)
    authority.cert_pem.write_to_path(str(base / "ca.pem"))
    certificate.private_key_and_cert_chain_pem.write_to_path(str(base / "host.pem"))
    arguments = [github.__name__, str(base / "repositories"), str(base / "host.pem")]
    with _service(lab, arguments, environ) as host:
        yield host, {"SSL_CERT_FILE": str(base / "ca.pem"), "GIT_SSL_CAINFO": str(base / "ca.pem")}


@contextmanager
def _service(lab: Lab, arguments: list[str], environ: Mapping[str, str]) -> Iterator[Child]:
    command = lab.upstream.command(*python("-m", *arguments))
    with Child(command, directory=ROOT, environ=environ, deadline=PROCESS_TIMEOUT) as child:
        child.read_line("ready")
        yield child


def hash_modules(visitor: Machine, tls_environ: Mapping[str, str], more: Sequence[ModuleVersion]) -> list[list[str]]:
    """Return the path, version and two hashes of every module, as the `go` command finds them on the code host."""
    names = ("gadget@v0.2.0", "widget@v1.1.0", "widget/sub@v0.1.0", "Plain@main")
    usual = [f"{CODE_HOST}/acme/{name}" for name in names]
    return [download_directly(visitor, name, tls_environ) for name in (*usual, *map(str, more))]


def download_directly(visitor: Machine, name: str, tls_environ: Mapping[str, str]) -> list[str]:
    """Download one module version from version control with an empty module cache.

    Return its path, version and two hashes. Raises BenchFailed.
    """
    cache = visitor.directory / "direct"
    done = subprocess.run(
        visitor.go("mod", "download", "-json", name),
        cwd=visitor.directory,
        env={
            **visitor.settings(),
            **tls_environ,
            "GOPROXY": "direct",
            "GOSUMDB": "off",
            "GOVCS": "*:git",
            "GOMODCACHE": str(cache),
        },
        capture_output=True,
        text=True,
        timeout=_GO_TIMEOUT,
        check=False,
    )
    shutil.rmtree(cache, ignore_errors=True)
    info = json.loads(done.stdout or "{}")
    if done.returncode:
        raise BenchFailed(f"go mod download {name}: {info.get('Error') or done.stderr.strip()}")
    return [info[field] for field in ("Path", "Version", "Sum", "GoModSum")]
