"""Builds and runs the tests of the installed `go` command. Their binary is also the test proxy."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.go.gocmd.run_go import find_go
from simulations.bench.children import BenchFailed, Child
from simulations.go_scripts.scripts import Script, ScriptResult, parse_results

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

PROXY_ADDRESS: Final = "127.0.0.1:7000"  # Every port is free in the network namespace.
PROXY_URL: Final = f"http://{PROXY_ADDRESS}/mod"
RUN_TIMEOUT: Final = 7200.0  # Seconds.
_START_TIMEOUT: Final = 60.0  # Seconds.
_POLL_INTERVAL: Final = 0.1  # Seconds.
_PARALLEL_SCRIPTS: Final = 4
_ENCODING: Final = "latin-1"  # Some scripts contain invalid UTF-8 on purpose.


class Suite:
    """The script tests of one Go release. Everything that they write is in `work`, which is named after it."""

    def __init__(self, base: Path) -> None:
        if (go := find_go(os.environ)) is None:
            raise BenchFailed("the `go` command was not found")
        self._go = str(go)
        self._environ = {
            "PATH": os.environ["PATH"],
            "HOME": str(base),
            "GOENV": "off",
            "GOPROXY": "off",
            "GOTOOLCHAIN": "local",
            "CGO_ENABLED": "0",
        }
        root, self.version = self._run_go(base, "env", "GOROOT", "GOVERSION").splitlines()
        self._source = Path(root, "src/cmd/go")
        self.work = base / self.version
        self._binary = self.work / "go"  # The scripts run it as their `go`, and a node recognizes it by this name.

    @property
    def gosumdb(self) -> str:
        """The verifier key of the tests' checksum database."""
        found = re.search(r'testSumDBVerifierKey += "(.+)"', (self._source / "proxy_test.go").read_text())
        if found is None:
            raise BenchFailed("proxy_test.go has no key of a checksum database")
        return found[1]

    def scripts(self, pattern: str) -> list[Script]:
        """Return the scripts whose whole names match the regular expression."""
        files = [file for file in self._source.glob("testdata/script/*.txt") if re.fullmatch(pattern, file.stem)]
        if not files:
            raise BenchFailed(f"no script in {self._source}/testdata/script matches {pattern}")
        return [Script.parse(file.stem, file.read_bytes().decode(_ENCODING)) for file in sorted(files)]

    def build(self) -> None:
        """Compile the tests, unless an earlier run has done so."""
        self.work.mkdir(exist_ok=True)
        if not self._binary.exists():
            self._run_go(self.work, "test", "-c", "-vet=off", "-ldflags=-s", "-o", str(self._binary), "cmd/go")

    @contextmanager
    def proxy(self) -> Iterator[None]:
        """Serve the test modules and their checksum database at PROXY_URL while the block runs."""
        command = [str(self._binary), f"-proxy={PROXY_ADDRESS}"]
        with Child(command, directory=self._source, environ=self._environ, deadline=RUN_TIMEOUT) as child:
            while PROXY_URL not in child.error_output():
                if time.monotonic() > child.started + _START_TIMEOUT:
                    raise BenchFailed(f"the test proxy did not start: {child.error_output()}")
                time.sleep(_POLL_INTERVAL)
            yield

    def run(self, texts: Mapping[str, str], logs: Path) -> dict[str, ScriptResult]:
        """Run scripts, given by name and text, and save their logs in the directory `logs`."""
        directory = self._write_scripts(texts)
        flags = ["short", "v", "run=^TestScript$", "skip=/README", f"parallel={_PARALLEL_SCRIPTS}"]
        command = [str(self._binary), *(f"-test.{flag}" for flag in flags), f"-test.timeout={RUN_TIMEOUT}s"]
        done = subprocess.run(command, cwd=directory, env=self._environ, capture_output=True, check=False)
        results = parse_results(done.stdout.decode(_ENCODING))
        if {name for name, result in results.items() if result.verdict} != set(texts):
            raise BenchFailed(f"the scripts did not finish: {done.stderr.decode(_ENCODING)[-1000:]}")
        logs.mkdir(exist_ok=True)
        for name, result in results.items():
            (logs / f"{name}.log").write_text(result.log, _ENCODING)
        return results

    def _write_scripts(self, texts: Mapping[str, str]) -> Path:
        """Return a directory in which the tests find only these scripts."""
        data = self.work / "run" / "testdata"
        shutil.rmtree(data, ignore_errors=True)
        (data / "script").mkdir(parents=True)
        for name in ("mod", "vcstest"):
            (data / name).symlink_to(self._source / "testdata" / name)
        for name, text in texts.items():
            (data / "script" / f"{name}.txt").write_text(text, _ENCODING)
        return data.parent

    def _run_go(self, directory: Path, *arguments: str) -> str:
        with Child([self._go, *arguments], directory=directory, environ=self._environ, deadline=RUN_TIMEOUT) as child:
            return child.finish()
