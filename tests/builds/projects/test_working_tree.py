"""A project without a problem needs every file that the real `go` command downloads, however it was built."""

from __future__ import annotations

import os
import random
import subprocess
from pathlib import Path

import pytest

from p2pmods.builds.projects.requirements.working_tree import read_working_tree
from p2pmods.go.gocmd.arguments import GoCommand
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gocmd.toolchain_selection import LocalGo
from tests.builds.projects.samples import write_files
from tests.cli.module_files import ModuleFiles

pytestmark = [pytest.mark.slow, pytest.mark.posix("the projects are prepared by a shell")]

OLD_GO = LocalGo("1.21.0", "linux", "amd64")
ADD_MODULE = (
    "mkdir sub; cd sub; go mod init example.com/sub; go get example.com/m1@v1.1.0 example.com/m4@v1.1.0; cd .."
)
TOOLS = "mkdir tools; cp go.mod go.sum tools; go mod edit -droprequire example.com/m0"
# How a tidy module is changed, the settings and flags of its build, and whether the project then has a problem.
CASES = {
    "plain": ("", "", False),
    "before pruning": ("go mod tidy -go=1.16", "", False),
    "replaced": ("go mod edit -replace example.com/m1=example.com/m1@v1.1.0; go mod tidy", "", False),
    "leftover rebase": ("mkdir -p .git/rebase-merge", "", False),
    "untidy": ("go mod edit -require example.com/unused@v1.0.0", "", True),
    "vendored": ("go mod edit -replace example.com/m1=example.com/m1@v1.1.0; go mod tidy; go mod vendor", "", False),
    "vendor ignored": ("go mod vendor", "-mod=mod", False),
    "vendor ignored by GOFLAGS": ("go mod vendor", "GOFLAGS=-mod=readonly", False),
    "vendor before Go 1.14": ("go mod tidy -go=1.13; go mod vendor", "", False),
    "vendor outdated": ("go mod vendor; go get example.com/m0@v1.1.0", "", True),
    "vendor without a list": ("go mod vendor; rm vendor/modules.txt", "", True),
    "workspace": (f"{ADD_MODULE}; go work init . sub; go list -deps ./...", "", False),
    "workspace vendored": (f"{ADD_MODULE}; go work init . sub; go work vendor", "", False),
    "workspace off": (f"{ADD_MODULE}; go work init sub", "GOWORK=off", False),
    "workspace by name": (
        f"{ADD_MODULE}; go work init . sub; go list -deps; mv go.work a.work",
        "GOWORK=a.work",
        False,
    ),
    "workspace without a module": (f"{ADD_MODULE}; go work init . sub; rm sub/go.mod", "", True),
    "modfile": (TOOLS, "-modfile=tools/go.mod", False),
    "modfile in GOFLAGS": (TOOLS, "GOFLAGS=-modfile=tools/go.mod", False),
}


def publish_random_graph(proxy, rng):
    """Publish two versions of six modules. Each requires some later ones, and imports some of those."""
    for number in range(6):
        for version in ("v1.0.0", "v1.1.0"):
            required = [f"example.com/m{other}" for other in range(number + 1, 6) if rng.random() < 0.6]
            code = "package m\n" + "".join(f'import _ "{path}"\n' for path in required if rng.random() < 0.6)
            requires = [f"{path}@v1.{rng.randrange(2)}.0" for path in required]
            proxy.add(f"example.com/m{number}@{version}", {"m.go": code}, *requires, go=rng.choice(["1.13", "1.17"]))


@pytest.mark.go
@pytest.mark.parametrize("seed", range(int(os.environ.get("TREE_SEEDS", "1"))))
@pytest.mark.parametrize("case", CASES)
def test_needs_cover_what_go_downloads(tmp_path, case, seed):
    prepare, build, has_problem = CASES[case]
    proxy = ModuleFiles(tmp_path / "proxy")
    publish_random_graph(proxy, random.Random(f"{case} {seed}"))
    files = {"go.mod": "module example.com/main\ngo 1.22\n", "a.go": 'package a\nimport _ "example.com/m0"\n'}
    directory = write_files(tmp_path / "project", files)
    environ = {
        "PATH": os.environ["PATH"],
        "HOME": str(tmp_path),
        "GOPROXY": proxy.root.as_uri(),
        "GOSUMDB": "off",
        "GOFLAGS": "-modcacherw",
        "GOTOOLCHAIN": "local",
    }
    script = f"go get example.com/m0@v1.0.0; go mod tidy; {prepare}"
    subprocess.run(["sh", "-ec", script], cwd=directory, env=environ, check=True)
    name, _, value = build.partition("=")
    environ["GOMODCACHE"] = str(tmp_path / "empty")
    if name.startswith("GO"):
        environ[name] = str(directory / value) if value.endswith(".work") else value
    arguments = ["list", "-modcacherw", "-deps", *([build] if name.startswith("-") else []), "."]
    listed = subprocess.run(["go", *arguments], cwd=directory, env=environ, check=False)

    command = GoCommand(directory, arguments, environ)
    used = command.find_files()
    tree = read_working_tree(used.directory, [BuildMode.of(command, used)], environ, lambda: OLD_GO)
    downloaded = {path for path in (tmp_path / "empty/cache/download").rglob("*") if path.suffix in (".mod", ".zip")}
    assert (used.directory, bool(tree.problem)) == (directory, has_problem)
    assert has_problem or listed.returncode == 0
    assert downloaded <= {tmp_path / "empty/cache/download" / need.key.url_path for need in tree.needs.build}


def fake_go(goroot, version):
    write_files(goroot, {"VERSION": f"go{version}\ntime 2026\n", "pkg/tool/linux_amd64/link": "", "bin/go": ""})
    (goroot / "bin" / "go").chmod(0o755)
    return goroot / "bin" / "go"


@pytest.mark.parametrize(
    ("on_path", "goroot", "running", "needs_toolchain"),
    [
        ("1.22.0", "asdf", "1.30.0", False),
        ("1.30.0", "asdf", "1.22.0", True),
        ("1.22.0", "golang.org/toolchain@v0.0.1-go1.30.0.linux-amd64", "1.30.0", True),
        ("1.31.0", "golang.org/toolchain@v0.0.1-go1.30.0.linux-amd64", "1.30.0", True),
    ],
)
def test_toolchain_depends_on_the_go_command_that_ran(tmp_path, on_path, goroot, running, needs_toolchain):
    directory = write_files(tmp_path / "project", {"go.mod": "module example.com/main\ngo 1.30.0\n"})
    environ = {"PATH": str(fake_go(tmp_path / "global", on_path).parent), "GOTOOLCHAIN": "auto", "GOENV": "off"}
    command = GoCommand(directory, ["build"], environ)
    mode = BuildMode.of(command, command.find_files(), fake_go(tmp_path / goroot, running))
    # A mode whose `go` command is unknown does not bring the node's own one back.
    tree = read_working_tree(directory, [mode, BuildMode(at=1.0)], environ, lambda: OLD_GO)
    assert bool(tree.needs.build) == needs_toolchain


def test_upgraded_go_command_needs_no_toolchain(tmp_path):
    directory = write_files(tmp_path / "project", {"go.mod": "module example.com/main\ngo 1.30.0\n"})
    environ = {"GOTOOLCHAIN": "auto", "GOENV": "off", "PATH": ""}
    command = GoCommand(directory, ["build"], environ)
    old, new = (
        BuildMode.of(command, command.find_files(), fake_go(tmp_path / name, name)) for name in ("1.22.0", "1.30.0")
    )
    assert read_working_tree(directory, [old, new], environ, lambda: OLD_GO).needs.build
    fake_go(tmp_path / "1.22.0", "1.30.1")
    assert not read_working_tree(directory, [old, new], environ, lambda: OLD_GO).needs.build


def test_unreadable_project_has_a_problem(tmp_path, monkeypatch):
    def deny(_path, **_options):
        raise PermissionError(13, "Permission denied")

    with monkeypatch.context() as patch:
        patch.setattr(Path, "stat", deny)
        tree = read_working_tree(tmp_path, [BuildMode()], {}, lambda: OLD_GO)
    assert (tree.exists, "Permission denied" in tree.problem) == (True, True)
