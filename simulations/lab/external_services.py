"""Gives the code host behind the uplink a name and a certificate, and runs it."""

from __future__ import annotations

import shutil
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trustme

from simulations.bench.children import Child
from simulations.bench.workspace import ROOT, python
from simulations.lab import github
from simulations.lab.machines import PROCESS_TIMEOUT
from simulations.lab.netns import UPSTREAM

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from simulations.lab.netns import Host, Lab

CODE_HOST: Final = "code.lab.example"
MODULE_PROXY_HOST: Final = "artifacts.lab.example"  # A corporate proxy on the same machine.
CERTIFICATE_FILE: Final = "host.pem"
# Reserved (RFC 7535) but globally routable, because a node does not contact a code host on an internal network.
_ADDRESS: Final = "192.31.196.1"
NETNS_CONFIG: Final = Path("/etc/netns")  # `ip netns exec NAME` mounts the files in this directory's NAME over /etc.


@contextmanager
def code_host_names(lab: Lab, *aliases: str) -> Iterator[None]:
    """Make the code host's name and its `aliases`, and no other, resolvable on every machine of the lab."""
    lab.upstream.run("ip", "addr", "add", f"{_ADDRESS}/32", "dev", "eth0")
    lab.router.run("ip", "route", "add", "default", "via", UPSTREAM)
    with host_names((lab.upstream, lab.router, *lab.hosts), _ADDRESS, CODE_HOST, *aliases):
        yield


@contextmanager
def host_names(machines: Sequence[Host], address: str, *names: str) -> Iterator[None]:
    """Let programs that are started with `Host.command` resolve these names to `address`, and no other name."""
    try:
        for machine in machines:
            directory = NETNS_CONFIG / machine.namespace
            directory.mkdir(parents=True)
            (directory / "hosts").write_text(f"127.0.0.1 localhost\n{address} {' '.join(names)}\n")
            (directory / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        yield
    finally:
        for machine in machines:
            shutil.rmtree(NETNS_CONFIG / machine.namespace, ignore_errors=True)
        with suppress(OSError):
            NETNS_CONFIG.rmdir()


@contextmanager
def running_code_host(lab: Lab, base: Path, environ: Mapping[str, str]) -> Iterator[tuple[Child, dict[str, str]]]:
    """Serve `base`/repositories. Yield the process, and the variables that make programs trust it."""
    base.mkdir(parents=True)
    authority = trustme.CA()
    certificate = authority.issue_cert(CODE_HOST, github.GITHUB, MODULE_PROXY_HOST)
    authority.cert_pem.write_to_path(str(base / "ca.pem"))
    certificate.private_key_and_cert_chain_pem.write_to_path(str(base / CERTIFICATE_FILE))
    arguments = [github.__name__, str(base / "repositories"), str(base / CERTIFICATE_FILE)]
    command = lab.upstream.command(*python("-m", *arguments))
    with Child(command, directory=ROOT, environ=environ, deadline=PROCESS_TIMEOUT) as host:
        host.read_line("ready")
        yield host, {"SSL_CERT_FILE": str(base / "ca.pem"), "GIT_SSL_CAINFO": str(base / "ca.pem")}
