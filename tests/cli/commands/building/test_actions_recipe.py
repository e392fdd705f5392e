"""Replay the manual's steps for GitHub Actions as shell commands, before and during an outage of every host."""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from p2pmods.store.datadir.fs import remove_tree
from simulations.virtual.git_repos import git
from tests.cli.sandbox import GREET
from tests.sources.upstream.vcs.failing_hosts import ssh_that_says
from tests.sources.upstream.vcs.metered_host import LIB, MeteredHost

yaml = pytest.importorskip("yaml")
pytest.importorskip("hatchling")
pytest.importorskip("pip")
pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.go, pytest.mark.posix("bash")]

ROOT = Path(__file__).parents[4]
PAGE = (ROOT / "docs" / "ci.md").read_text("utf-8")
SECTION = PAGE.partition("### Cache modules between jobs")[2].partition("\n#")[0]
# Unlike pipx, this takes the dependencies from the running Python, so it needs no package index.
_PIPX = f"""#!/bin/sh -e
pip install --quiet --no-deps --no-compile --target "$HOME/site" "$2"
printf '#!/bin/sh\\nPYTHONPATH="$HOME/site" exec "{sys.executable}" -m p2pmods "$@"\\n' >"$HOME/bin/p2pmods"
chmod +x "$HOME/bin/p2pmods"
"""


class Workflow:
    """A project with a public and a private dependency, whose jobs each start on a new runner."""

    def __init__(self, sandbox):
        self.sandbox = sandbox
        self.host = MeteredHost(sandbox.home / "host")
        self.source = sandbox.home / "source"
        self.home = sandbox.home / "runner"
        self.caches = sandbox.home / "caches"
        self.earlier_modules = sandbox.home / "earlier-modules"
        self.project = sandbox.project(GREET)
        (self.project / "main.go").write_text(f'package app\n\nimport _ "{GREET.path}"\nimport _ "{LIB}/p"\n')
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("P2PMODS_", "PIP_"))}
        self.env = {
            **inherited,
            **self.host.extra_env,
            **{name: sandbox.env[name] for name in ("GOSUMDB", "GOFLAGS", "GOTOOLCHAIN", "GOENV")},
            "CI": "true",
            "HOME": str(self.home),
            "PATH": f"{self.home / 'bin'}:{os.environ['PATH']}",
            "GITHUB_ENV": str(self.home / "variables"),
            "GOMODCACHE": str(self.home / "modules"),
            "GOPRIVATE": "github.com/corp",
            "GOPROXY": sandbox.upstream.url,
            "P2PMODS_MDNS": "off",
            "P2PMODS_MESH": "off",
            "PIP_NO_BUILD_ISOLATION": "false",  # pip inverts this variable.
            "PIP_NO_INDEX": "true",
            "TOKEN": "t0ken",
        }
        self._publish_p2pmods()
        recipe = re.search(r"```yaml\n(.*?)```", SECTION, re.DOTALL)[1]
        self.steps = yaml.safe_load(recipe.replace("URL", self.source.as_uri()).replace("COMMIT", "pinned"))

    def _publish_p2pmods(self):
        shutil.copytree(ROOT / "p2pmods", self.source / "p2pmods", ignore=shutil.ignore_patterns("__pycache__"))
        for name in ("pyproject.toml", "hatch_build.py", "README.md", "LICENSE"):
            shutil.copy(ROOT / name, self.source)
        for command in ("init", "add .", "commit -m p2pmods", "tag pinned"):
            git(self.source, *command.split())

    async def shell(self, script, **variables):
        command = ["bash", "-e", "-c", script]
        options = {"cwd": self.project, "capture_stdout": True, "stderr": subprocess.STDOUT, "check": False}
        done = await trio.run_process(command, env=self.env | variables, **options)
        assert done.returncode == 0, done.stdout.decode()

    async def run_without_p2pmods(self):
        """Leave the module cache that `setup-go` has saved before the project got these steps."""
        await self.shell(f"go get {LIB}/p@v1.0.0 && go mod download", GOMODCACHE=str(self.earlier_modules))

    async def run_job(self):
        self._start_runner()
        unsaved = {}
        for step in self.steps:
            action, inputs = step.get("uses", "").partition("@")[0], step.get("with", {})
            if action == "actions/setup-go":
                if inputs.get("cache", True) and self.earlier_modules.exists():
                    shutil.copytree(self.earlier_modules, self.home / "modules")
            elif action == "actions/cache":
                unsaved |= self._restore(inputs)
            else:
                lines = (self.home / "variables").read_text().splitlines()
                await self.shell(step["run"], **dict(line.split("=", 1) for line in lines))
        for entry, path in unsaved.items():
            shutil.copytree(path, entry)

    def _start_runner(self):
        remove_tree(self.home)
        (self.home / "bin").mkdir(parents=True)
        (self.home / "variables").touch()
        for name, text in {"pipx": _PIPX, "pip": f'#!/bin/sh\nexec "{sys.executable}" -m pip "$@"\n'}.items():
            (self.home / "bin" / name).write_text(text)
            (self.home / "bin" / name).chmod(0o700)

    def _restore(self, inputs):
        """Act as `actions/cache`, and return the entry that it would save after the job, with its directory."""
        digest = hashlib.sha256((self.project / "go.sum").read_bytes()).hexdigest()
        exact = self.caches / inputs["key"].replace("${{ hashFiles('**/go.sum') }}", digest)
        path = self.home / inputs["path"].removeprefix("~/")
        if found := [*self.caches.glob(exact.name), *self.caches.glob(f"{inputs['restore-keys']}*")]:
            shutil.copytree(found[0], path)
        return {} if exact.exists() else {exact: path}

    def cached_zips(self):
        return {file.parent.parent.name for file in self.caches.rglob("*.zip")}

    def stop_public_hosts(self):
        """Stop the module proxy and the host of p2pmods. Go's own cache has also expired."""
        self.env["GOPROXY"] = "http://127.0.0.1:9"
        remove_tree(self.source)
        remove_tree(self.earlier_modules)

    def stop_private_host(self):
        self.env |= ssh_that_says(self.host.root, "ssh: connect to host github.com port 22: Connection refused")


async def test_the_steps_cache_the_program_and_only_public_modules(sandbox):
    workflow = Workflow(sandbox)
    await workflow.run_without_p2pmods()
    await workflow.run_job()
    assert workflow.cached_zips() == {"greet"}
    workflow.stop_public_hosts()
    with (workflow.project / "go.sum").open("a") as sums:  # The job now depends on `restore-keys`.
        sums.write("\n")
    await workflow.run_job()


@pytest.mark.parametrize("restores_modules", [False, True])
async def test_with_the_extra_step_a_job_needs_no_host(sandbox, restores_modules):
    workflow = Workflow(sandbox)
    workflow.steps[-1:-1] = yaml.safe_load(re.search(r"`(- run: .*?)`", SECTION)[1])
    workflow.steps[0]["with"]["cache"] = restores_modules
    await workflow.run_without_p2pmods()
    await workflow.run_job()
    assert workflow.cached_zips() == {"greet", "lib"}
    workflow.stop_public_hosts()
    workflow.stop_private_host()
    await workflow.run_job()
