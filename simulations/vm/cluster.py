"""A Kubernetes cluster whose only node is the guest, and an S3 server for its pods.

The kubelet, containerd and kube-proxy run in the guest. The control plane, CoreDNS and the S3 server would be too
slow there, so they run on the lab's router. The teammate administers the cluster.
"""

from __future__ import annotations

import json
import secrets
import shlex
import time
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import trustme

from simulations.bench.children import Child
from simulations.bench.workspace import python
from simulations.vm.guest import ADDRESS
from simulations.vm.report import expect

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from simulations.vm.office import Office

BUCKET: Final = "modules"
BUCKET_ENVIRON: Final = {
    "AWS_ENDPOINT_URL": "http://10.77.0.1:8333",
    "AWS_REGION": "us-east-1",
    "AWS_ACCESS_KEY_ID": "p2pmods",
    "AWS_SECRET_ACCESS_KEY": "not-a-secret",
}
_SERVICE_NETWORK: Final = "10.96.0.0/24"
# The records live as long as in a cluster from kubeadm. Other names are refused.
_COREFILE: Final = """cluster.local {
    kubernetes {
        kubeconfig kubeconfig lab
        ttl 30
    }
    cache 30
}
"""
_VOLUME_COUNT: Final = 8
# These timeouts are in seconds of the host's time, and only end a run that hangs.
_SERVER_TIMEOUT: Final = 3 * 3600.0
_WAIT_TIMEOUT: Final = 900.0
_POLL_INTERVAL: Final = 3.0


@dataclass(frozen=True, slots=True)
class Cluster:
    """The administrator's shell in `directory`. It has `kubectl`, `p2pmods` and `go`, and trusts `authority`."""

    office: Office
    directory: Path
    authority: trustme.CA

    def attempt(self, line: str) -> tuple[int, str]:
        """Run a command line, and return its exit status and output."""
        teammate = self.office.teammate
        done = teammate.shell(f". ./profile; {line}", self.directory, check=False)
        self.office.report.record_command(teammate.name, f"{line}\n{done.stdout}")
        return done.returncode, done.stdout

    def run(self, line: str) -> str:
        """Run a command line, and return its output. Raises BenchFailed if it fails."""
        status, output = self.attempt(line)
        expect(status == 0, f"{output}`{line}` exited with status {status}")
        return output

    def wait_until(self, condition: str) -> None:
        """Repeat a command line until it succeeds. Raises BenchFailed if it never does."""
        deadline = time.monotonic() + _WAIT_TIMEOUT
        while self.attempt(condition)[0]:
            expect(time.monotonic() < deadline, f"`{condition}` did not succeed within {_WAIT_TIMEOUT:.0f} s")
            time.sleep(_POLL_INTERVAL)

    def create(self, kind: str, specs: dict[str, object]) -> None:
        """Create an object for each name in `specs`."""
        items = [
            {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": specs[name]} for name in specs
        ]
        text = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
        self.run(f"echo {shlex.quote(text)} | kubectl create --validate=false -f -")

    def set_clock(self) -> None:
        """Correct the guest's clock, which falls behind while it computes. S3 refuses a signature that seems old."""
        self.office.guest.root.run(f"date --set @{time.time():.0f}")


@contextmanager
def running_cluster(office: Office) -> Iterator[Cluster]:
    """Run an empty cluster with spare volumes, and an empty bucket, for the duration of the block."""
    cluster = Cluster(office, office.teammate.directory / "cluster", trustme.CA())
    cluster.directory.mkdir()
    _write_settings(cluster)
    with ExitStack() as stack:
        _start_servers(cluster, stack)
        stack.callback(office.guest.root.attempt, "systemctl stop kubelet kube-proxy cri")
        _start_node(cluster)
        yield cluster


def _write_settings(cluster: Cluster) -> None:
    """Write the configuration files. All components share one certificate, and the administrator's token."""
    office = cluster.office
    router = office.lab.router.address
    certificate = cluster.authority.issue_cert(router, ADDRESS, common_name="cluster")
    token = secrets.token_hex()
    server = {"server": f"https://{router}:6443", "certificate-authority": "authority.pem"}
    kubeconfig = {
        "clusters": [{"name": "lab", "cluster": server}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "admin"}}],
        "current-context": "lab",
    }
    files = {
        "authority.pem": cluster.authority.cert_pem.bytes().decode(),
        "cluster.pem": certificate.private_key_and_cert_chain_pem.bytes().decode(),
        "users.csv": f"{token},admin,admin,system:masters\n",
        "kubeconfig": json.dumps(kubeconfig),
        "Corefile": _COREFILE,
        "profile": (
            f"PATH={shlex.quote(str(office.image.kubernetes))}:$PATH\n"
            "export KUBECONFIG=$PWD/kubeconfig SSL_CERT_FILE=$PWD/authority.pem P2PMODS_LOG=warning\n"
            f'p2pmods() {{ {shlex.join(python("-m", "p2pmods"))} "$@"; }}\n'
        ),
    }
    for name, text in files.items():
        (cluster.directory / name).write_text(text)


def _start_servers(cluster: Cluster, stack: ExitStack) -> None:
    """Start the servers on the router. Their logs are next to the transcript."""
    image = cluster.office.image
    router = cluster.office.lab.router
    path = f"{image.kubernetes}:{image.root / 'srv'}:/usr/sbin:/usr/bin"
    environ = {"PATH": path, "HOME": str(cluster.directory), "TMPDIR": str(cluster.directory), **BUCKET_ENVIRON}

    def start(program: str, *arguments: str) -> None:
        log = shlex.quote(str(image.directory / f"{program}.log"))
        command = router.command("sh", "-c", f"exec {program} {' '.join(arguments)} >{log} 2>&1")
        child = Child(command, directory=cluster.directory, environ=environ, deadline=_SERVER_TIMEOUT)
        stack.enter_context(child)
        stack.callback(child.kill)  # Their data is discarded, and some are slow to stop.

    start("etcd", "--unsafe-no-fsync")
    start(
        "kube-apiserver",
        f"--etcd-servers=http://127.0.0.1:2379 --advertise-address={router.address}",
        f"--service-cluster-ip-range={_SERVICE_NETWORK} --token-auth-file=users.csv",
        "--cert-dir=. --tls-cert-file=cluster.pem --tls-private-key-file=cluster.pem",
        "--kubelet-client-certificate=cluster.pem --kubelet-client-key=cluster.pem",
        "--kubelet-preferred-address-types=InternalIP --service-account-issuer=lab",
        "--service-account-key-file=cluster.pem --service-account-signing-key-file=cluster.pem",
    )
    start(
        "weed",
        f"server -dir=. -s3 -ip=127.0.0.1 -ip.bind=127.0.0.1 -s3.ip.bind={router.address}",
        "-master.telemetry=false -filer.localSocket=filer.sock -s3.localSocket=s3.sock",
    )
    cluster.wait_until("kubectl get namespace default")
    client = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
    start("kube-scheduler", client)
    # The guest's heartbeats follow its slow clock.
    start("kube-controller-manager", client, "--node-monitor-grace-period=1h --flex-volume-plugin-dir=plugins")
    start("coredns")
    signature = '--aws-sigv4 "aws:amz:{AWS_REGION}:s3" --user {AWS_ACCESS_KEY_ID}:{AWS_SECRET_ACCESS_KEY}'
    url = f"{BUCKET_ENVIRON['AWS_ENDPOINT_URL']}/{BUCKET}"
    cluster.wait_until(f"curl --silent --fail-with-body {signature.format_map(BUCKET_ENVIRON)} --request PUT {url}")


def _start_node(cluster: Cluster) -> None:
    root = cluster.office.guest.root
    cluster.set_clock()
    for name in ("authority.pem", "cluster.pem", "kubeconfig"):
        root.write(f"/etc/kubernetes/{name}", (cluster.directory / name).read_text())
    root.run("bash /etc/kubernetes/start.sh")
    cluster.office.teammate.host.run("ip", "route", "replace", _SERVICE_NETWORK, "via", ADDRESS)

    # Like a cloud's disk, and unlike a hostPath, a local volume belongs to root until the kubelet applies fsGroup.
    names = [f"volume{number}" for number in range(_VOLUME_COUNT)]
    root.run(f"cd /mnt && mkdir {' '.join(names)}")
    any_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    volume = {
        "capacity": {"storage": "20Gi"},
        "accessModes": ["ReadWriteOnce"],
        "nodeAffinity": {"required": {"nodeSelectorTerms": [any_node]}},
    }
    cluster.create("PersistentVolume", {name: {**volume, "local": {"path": f"/mnt/{name}"}} for name in names})
    cluster.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
    cluster.wait_until("kubectl wait node guest --for condition=Ready")
