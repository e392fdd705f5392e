"""The programs on the lab's machines: the upstream, nodes as a user starts them, and the real `go` command."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import threading
import time
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final
from urllib.request import ProxyHandler, Request, build_opener

from simulations.bench.children import BenchFailed, Child
from simulations.bench.workspace import ROOT, go_settings, python
from simulations.internal_errors import watched_python_path
from simulations.lab.netns import UPSTREAM, in_namespace

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence
    from pathlib import Path

    from simulations.lab.netns import Host, Lab

PORT: Final = 8080  # The upstream's port.
API_PORT: Final = 3070  # Every node's HTTP port.
SECRET: Final = "5a" * 32  # The secret of the lab's team.
TOKEN: Final = "lab-token-for-the-room"
PROCESS_TIMEOUT: Final = 3600.0  # Seconds that any process in the lab may run.
_EXCLUDED_PREFIXES: Final = ("P2PMODS_", "CI", "GOSUMDB")  # Prefixes of the variables that machines do not inherit.
UPSTREAM_URL: Final = f"http://{UPSTREAM}:{PORT}"


@dataclass(frozen=True, slots=True)
class Project:
    """A main module to download.

    `source` has its go.mod and go.sum, and `modules` has everything that they list, in the layout of a proxy. `sumdb`
    is the GOSUMDB value for it. With `is_upgrade`, machines keep their module caches, and their nodes use them.
    """

    name: str
    source: Path
    modules: Path
    sumdb: str = "sum.golang.org"
    is_upgrade: bool = False


@dataclass(frozen=True, slots=True)
class Downloaded:
    """The result of one `go mod download`. `failure` is its error output, or "" if it succeeded."""

    seconds: float
    failure: str


def base_environ(go: Path) -> dict[str, str]:
    """Return the base environment of all machines: this process's, without the user's settings."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(_EXCLUDED_PREFIXES)}
    return inherited | {"PYTHONPATH": str(ROOT), "PATH": f"{go.parent}{os.pathsep}{inherited.get('PATH', '')}"}


class Machine:
    """One host with its own directory, a `go` command and, optionally, a node."""

    def __init__(
        self, host: Host, directory: Path, go: Path, environ: Mapping[str, str], checkout: Path = ROOT
    ) -> None:
        """Create the machine. It runs the p2pmods in `checkout`."""
        self.host = host
        self.checkout = checkout
        self.directory = directory
        self._go = go
        self._environ = environ
        self._download: subprocess.Popen[str] | None = None
        self.node_pid = 0  # The process ID of the node that `node` started last.
        directory.mkdir(parents=True)

    @property
    def data(self) -> Path:
        return self.directory / "node"

    @contextmanager
    def node(
        self, *settings: str, environ: Mapping[str, str] | None = None, module: str = "p2pmods"
    ) -> Iterator[Child]:
        """Run `p2pmods up` with these additional flags and variables, and wait until it is ready.

        `module` is run in place of `p2pmods`, with the same arguments. The log is in the machine's directory.
        """
        with self.start_node(*settings, environ=environ, module=module) as child:
            child.read_line("ready ")
            self.node_pid = child.pid
            yield child

    def start_node(self, *settings: str, environ: Mapping[str, str] | None = None, module: str = "p2pmods") -> Child:
        """Start a node like `node`, without waiting for its `ready` line."""
        return self.start("-m", module, "up", "--data", str(self.data), "--private", "", *settings, environ=environ)

    def start(self, *arguments: str, environ: Mapping[str, str] | None = None) -> Child:
        """Start Python with these arguments, appending its stderr to node.log."""
        with_log = ["sh", "-c", 'log=$1; shift; exec "$@" 2>>"$log"', "sh", str(self.directory / "node.log")]
        command = self.host.command(*with_log, *python(*arguments))
        settings = {**self.settings(), **(environ or {})}
        return Child(command, directory=self.checkout, environ=settings, deadline=PROCESS_TIMEOUT)

    def fresh_download(self, project: Project, goproxy: str) -> subprocess.Popen[str]:
        """Start `go mod download` with an empty module cache, unless the project is an upgrade."""
        work = self.directory / "work"
        shutil.rmtree(work, ignore_errors=True)
        if not project.is_upgrade:
            shutil.rmtree(self.directory / "modcache", ignore_errors=True)
        work.mkdir()
        for file in ("go.mod", "go.sum"):
            shutil.copyfile(project.source / file, work / file)
        self._download = subprocess.Popen(
            self.go("mod", "download"),
            cwd=work,
            env={"GOSUMDB": project.sumdb, **self.settings(), "GOPROXY": goproxy},
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        return self._download

    def kill_download(self) -> None:
        """Kill the machine's download, if one is in progress."""
        if self._download is not None:
            self._download.kill()

    def go(self, *arguments: str) -> list[str]:
        """Return the command line that runs `go` on this machine."""
        return self.host.command(str(self._go), *arguments)

    def settings(self) -> dict[str, str]:
        """Return the environment of every process on this machine."""
        settings = {**self._environ, **go_settings(self.directory / "gopath")}
        return {
            "P2PMODS_LOG": "debug",
            "P2PMODS_REPLICATE": "off",  # Background downloads would distort what the scenarios measure.
            **settings,
            "GOMODCACHE": str(self.directory / "modcache"),
            "HOME": str(self.directory),
            "PYTHONPATH": watched_python_path(self.checkout),
        }


def download_all(
    machines: list[Machine],
    project: Project,
    goproxies: list[str],
    meanwhile: Callable[[], None] = lambda: None,
) -> list[Downloaded]:
    """Start `go mod download` on all machines in the same second, and wait for the last to finish.

    `meanwhile` is called repeatedly until then.
    """
    start = time.monotonic()
    running = [machine.fresh_download(project, proxy) for machine, proxy in zip(machines, goproxies, strict=True)]
    done: dict[int, Downloaded] = {}
    try:
        while len(done) < len(running):
            for i, process in enumerate(running):
                if i not in done and process.poll() is not None:
                    assert process.stderr is not None
                    failure = process.stderr.read().strip() if process.returncode else ""
                    done[i] = Downloaded(time.monotonic() - start, failure)
            if time.monotonic() - start > PROCESS_TIMEOUT:
                raise BenchFailed(
                    f"{len(running) - len(done)} downloads did not finish within {PROCESS_TIMEOUT:.0f} s"
                )
            meanwhile()
            time.sleep(0.02)
    finally:
        for process in running:
            process.kill()
            process.wait()
            assert process.stderr is not None
            process.stderr.close()
    return [done[i] for i in range(len(running))]


class RunningUpstream:
    """A handle to the running upstream, which counts what it sends."""

    def __init__(self, child: Child) -> None:
        self._child = child
        self._lock = threading.Lock()
        self.pid = child.pid

    def tally(self) -> dict[str, dict[str, int]]:
        """Return the `requests` and `bytes` for each path since the upstream started."""
        found: dict[str, dict[str, int]] = self.query("tally")
        return found

    def in_flight(self) -> list[dict[str, Any]]:
        """Return the bodies that are being sent, each with `client` (an address), `path` and `sent`."""
        found: list[dict[str, Any]] = self.query("under way")
        return found

    def query(self, query: str) -> Any:
        """Send a query and return its answer. Safe to call from several threads."""
        with self._lock:
            self._child.write_line(query)
            return json.loads(self._child.read_line())


@contextmanager
def running_upstream(
    lab: Lab,
    modules: Path,
    environ: Mapping[str, str],
    *,
    port: int = PORT,
    captives: Sequence[str] = (),
    login: Sequence[str] = (),
    has_ranges: bool = True,
    module: str = "simulations.lab.upstream",
) -> Iterator[RunningUpstream]:
    """Serve the directory `modules` from the upstream's namespace.

    `captives` are the client addresses that get a captive portal's login page for every request. `login`, if given,
    is a certificate file and the NAME:PASSWORD to require. `module` is the server to run.
    """
    flags = ([] if has_ranges else ["--no-ranges"]) + (["--login", *login] if login else [])
    arguments = python("-m", module, *flags, str(modules), str(port), *captives)
    with Child(lab.upstream.command(*arguments), directory=ROOT, environ=environ, deadline=PROCESS_TIMEOUT) as child:
        child.read_line("ready")
        yield RunningUpstream(child)


@contextmanager
def capturing(host: Host, file: Path, environ: Mapping[str, str]) -> Iterator[None]:
    """Write every frame on the interfaces of `host` to `file`. The router sees all of the lab's traffic."""
    command = host.command(*python("-m", "simulations.lab.capture", str(file)))
    with Child(command, directory=ROOT, environ=environ, deadline=PROCESS_TIMEOUT) as child:
        child.read_line("ready")
        yield


def control(machine: Machine, name: str) -> Any:
    """Return the response of the machine's node to `GET /-/api/v1/NAME`."""
    node_file = json.loads((machine.data / "node.json").read_text())
    request = Request(
        f"{node_file['api']}/-/api/v1/{name}", headers={"Authorization": f"Bearer {node_file['token']}"}
    )
    try:
        with (
            in_namespace(machine.host.namespace),
            build_opener(ProxyHandler({})).open(request, timeout=60) as response,
        ):
            return json.load(response)
    except OSError as error:
        raise BenchFailed(f"{machine.host.namespace}: {error}") from error


def wait_until(condition: Callable[[], bool], seconds: float, interval: float = 0.1) -> float:
    """Poll `condition` every `interval` seconds, and return the elapsed time. Raises BenchFailed after `seconds`."""
    start = time.monotonic()
    while not condition():
        if time.monotonic() - start > seconds:
            raise BenchFailed(f"timed out after {seconds:.0f} s")
        time.sleep(interval)
    return time.monotonic() - start
