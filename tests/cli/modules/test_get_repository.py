"""Tests that after `p2pmods get`, the real `go` command works from an offline node in a whole course repository."""

from __future__ import annotations

import json
import os
import shutil
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.cli.modules import get_repository
from p2pmods.go.gocmd.guest_line import posix_line
from p2pmods.go.gomod.module import FileKind, ModuleVersion
from p2pmods.protocol.identity.key import node_id
from simulations import upstream_faults
from tests.builds.projects.samples import write_files
from tests.cli.module_files import ModuleFiles, contents
from tests.cli.sandbox import read_until
from tests.shells import Student

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("runs commands in sh")]

COMMIT = "git add -A && git -c user.name=x -c user.email=x@example.com commit -qm x"
HANDOUT = "go list -mod=mod -m all && go mod tidy && go list -m all && go list -deps -test ./..."


def source(*names, package="m"):
    return f"package {package}\n" + "".join(f'import _ "example.com/{name}"\n' for name in names)


class Course:
    """A Git repository, and an upstream in which `web` has a test dependency and a module graph that is pruned."""

    def __init__(self, sandbox):
        self.sandbox = sandbox
        self.top = sandbox.home / "my course"
        self.top.mkdir()
        self.earlier = 0  # requests before the last `get`
        for name in ("log", "db", "router", "check", "unused"):
            self.publish(name)
        self.publish("web", "check", "unused", files={"m_test.go": source("check")})

    def publish(self, name, *requires, files=None, go="1.21"):
        module = name if "@" in name else f"example.com/{name}@v1.0.0"
        required = [other if "@" in other else f"example.com/{other}@v1.0.0" for other in requires]
        made = ModuleFiles(self.sandbox.home / "made")
        sums = made.add(module, {"m.go": source(), **(files or {})}, *required, go=go).split()
        version = ModuleVersion(*module.split("@"))
        self.sandbox.log.add(version, sums[2], sums[5])
        mod = made.file(module, FileKind.MOD).read_bytes()
        self.sandbox.upstream.add(version, made.zip(module).read_bytes(), mod=mod)

    async def sh(self, command, directory=".", **env):
        """Run a command with an empty module cache."""
        fresh = {"GOPROXY": self.sandbox.upstream.url, "GOPATH": tempfile.mkdtemp(dir=self.sandbox.home)}
        env = {**os.environ, **self.sandbox.env, **fresh, **env}
        done = await trio.run_process(
            ["sh", "-ec", command], cwd=self.top / directory, env=env, capture_stderr=True, check=False
        )
        assert done.returncode == 0, done.stderr.decode()

    async def module(self, directory, *imports, more="", then="go mod tidy"):
        path = self.top / directory
        path.mkdir(exist_ok=True)
        (path / "go.mod").write_text(f"module example.com/{Path(directory).name or 'top'}\n\ngo 1.21\n{more}\n")
        (path / "m.go").write_text(source(*imports))
        await self.sh(then, directory)

    async def get(self, *targets, directory=".", status=0, **env):
        self.earlier = len(self.sandbox.upstream.requests)
        done = await self.sandbox.p2pmods("get", "--json", *targets, cwd=self.top / directory, **env)
        assert done.status == status, done.out + done.err
        report = json.loads(done.out)
        return report["covered"], {item["name"]: item["reason"] for item in report["not_covered"]}

    def downloaded(self):
        requests = self.sandbox.upstream.requests[self.earlier :]
        return {path.split("/")[2] for path in requests if path.endswith(".zip")}

    @asynccontextmanager
    async def sharing(self, *flags, **env):
        with self.sandbox.started("share", "--address", "127.0.0.1", *flags, cwd=self.top, **env) as host:
            await trio.to_thread.run_sync(read_until, host, "Press Ctrl-C")
            yield json.loads((await self.sandbox.p2pmods("status", "--json")).out)["share"]["urls"][0]

    async def assert_works_offline(self, *commands):
        async with self.sharing("--offline") as url:
            for command in commands:
                await self.sh(command, GOPROXY=url)


@pytest.fixture
async def course(sandbox, go_command, monkeypatch):
    monkeypatch.setenv("PATH", str(go_command.parent), prepend=os.pathsep)
    course = Course(sandbox)
    await course.sh("git init -q -b main")
    return course


@pytest.mark.parametrize(("owner", "is_skipped"), [("example.com", True), ("corp.example", False)])
async def test_branch_that_may_call_a_new_module_private_is_skipped(course, owner, is_skipped):
    await course.module(".", "log")
    await course.sh(f"{COMMIT} && git checkout -qb topic && echo 'ENV GOPRIVATE {owner}' > Containerfile")
    await course.module(".", "log", "db")
    await course.sh(f"{COMMIT} && git checkout -q main")
    _, omitted = await course.get()
    assert any("example.com/db" in path for path in course.sandbox.upstream.requests[course.earlier :]) != is_skipped
    assert ["example.com/db is possibly private" in reason for reason in omitted.values()] == [True] * is_skipped


async def test_branch_with_a_known_public_module_of_a_mentioned_owner_is_covered(course):
    await course.module(".", "log")
    await course.sh(f"echo GOPRIVATE=example.com/secret > Makefile && {COMMIT} && git checkout -qb topic")
    await course.module(".", "log", "router")
    await course.sh(f"{COMMIT} && git checkout -q main")
    assert (await course.get())[1]
    assert (await course.sandbox.p2pmods("get", "example.com/router@latest", cwd=course.top)).status == 0
    assert not (await course.get())[1]


async def test_naming_a_module_of_a_mentioned_owner_shows_that_it_is_public(course):
    async def is_looked_up(target):
        course.earlier = len(course.sandbox.upstream.requests)
        done = await course.sandbox.p2pmods("get", target, cwd=course.top)
        assert done.status == 0, done.err
        return any("/lookup/example.com/log" in path for path in course.sandbox.upstream.requests[course.earlier :])

    await course.module(".", "log", then="go mod tidy && echo GOPRIVATE=example.com/secret > Makefile")
    assert not await is_looked_up(".")
    assert await is_looked_up("example.com/log@latest")


@pytest.mark.first_variant
@pytest.mark.parametrize("first", [".", "ex1"])
async def test_exercises_and_solutions_work_offline(course, first):
    await course.module(first, "web", then="go get example.com/web")
    await course.module("ex2", then=":")
    await course.sh(f"{COMMIT} && git checkout -qb solution", GIT_COMMITTER_DATE="2020-01-01T00:00:00")
    (course.top / "ex2" / "m.go").write_text(
        '/*\nfunc f()\n*/\npackage m\nimport ( // :)\n_ "embed"\n_ "example.com/router"\n)\n'
        "//go:embed go.mod\nvar s string"
    )
    await course.sh(f"{COMMIT} && git checkout -q main", GIT_COMMITTER_DATE="2020-01-02T00:00:00")
    await course.module("uncommitted", "db")
    before = contents(course.top)
    assert await course.get() == ({"directories": [first, "ex2", "uncommitted"], "refs": ["solution"]}, {})
    assert contents(course.top) == before
    steps = (f"cd {first}", "cd uncommitted", "git checkout -qf solution && cd ex2")
    await course.assert_works_offline(*(f"{step} && {HANDOUT}" for step in steps))


@pytest.mark.parametrize("has_signers", [False, True])
async def test_go_gets_the_private_versions_of_the_fetched_upstream_but_not_of_other_branches(
    course, home, monkeypatch, has_signers
):
    if has_signers:
        monkeypatch.setenv("P2PMODS_SIGNERS", node_id(Ed25519PrivateKey.generate()))
    for name, ref in (("log", "remotes/origin/main"), ("router", "heads/other"), ("db", "heads/main")):
        await course.module(".", name, then=f"go mod tidy && {COMMIT} && git update-ref refs/{ref} HEAD")
    await course.get(
        GOMODCACHE=str(home / "own"), GOPRIVATE="example.com", GONOPROXY="none", GOPROXY=course.sandbox.upstream.url
    )
    assert course.downloaded() == {"log", "router", "db"}
    assert {path.parts[-3] for path in (home / "own").rglob("*.zip")} == ({"db"} if has_signers else {"log", "db"})


async def test_files_in_the_module_cache_get_their_records(course, home):
    await course.module(".", "web")
    await course.sh(HANDOUT, GOPATH=str(home / "go"))
    await course.get()
    assert course.downloaded() == set()
    await course.assert_works_offline(f"rm go.sum && {HANDOUT}")


async def test_one_module_does_not_download_the_rest(course):
    await course.module(".", "log")
    await course.module("a", "db")
    await course.module("b", "web")
    await course.module("lib")
    await course.sh(f"{COMMIT} && git checkout -qb next")
    await course.module("a", "router", "lib", more="replace example.com/lib => ../lib")
    await course.sh(f"{COMMIT} && git checkout -q main")
    await course.get(CI="true")
    assert course.downloaded() == {"log"}
    await course.get(directory="a", CI="true")
    assert course.downloaded() == {"db"}
    covered, omitted = await course.get(directory="a")
    assert course.downloaded() == {"router"}
    assert (covered["refs"], list(omitted)) == (["next"], ["../b", "../lib"])


async def test_broken_exercises_and_branches_are_reported_without_failing(course):
    await course.module(".", "log")
    await course.sh(f"{COMMIT} && git checkout -qb old && touch x")
    await course.sh(f"{COMMIT} && git checkout -qb tampered main", GIT_COMMITTER_DATE="2020-01-01T00:00:00")
    (course.top / "go.sum").write_text(f"example.com/log v1.0.0 h1:{'A' * 43}=\n")
    await course.sh(f"{COMMIT} && git checkout -q main && echo ignored >.gitignore")
    await course.module("gone", "db", more="require example.com/db v1.9.9", then=":")
    await course.module("syntax", more="require (", then=":")
    await course.module("typo", "rooter", then=":")
    await course.module("clone", "web", then="git init -q")
    for name in ("testdata", "ignored"):
        await course.module(name, "web", then=":")
    await course.module("vendored", "web", then="go mod tidy && go mod vendor")
    await course.module("works", "router")
    covered, omitted = await course.get()
    assert covered == {"directories": [".", "vendored", "works"], "refs": []}
    assert omitted.keys() == {"gone", "syntax", "typo", "clone", ". on tampered", "old"}
    assert course.downloaded() >= {"log", "router"}
    assert "web" not in course.downloaded()
    done = await course.sandbox.p2pmods("get", cwd=course.top)
    assert "Covered 3 module directories: ., vendored, works" in done.out
    assert "Not covered: syntax (syntax/go.mod: " in done.err
    assert "/run-" not in done.err


async def test_it_is_a_failure_if_nothing_is_covered(course):
    await course.module("syntax", more="require (", then=":")
    await course.get(status=1)


async def test_an_outage_during_an_exercise_is_a_failure(course):
    await course.module(".")
    await course.module("ex", "db")
    course.sandbox.upstream.fault(".zip", upstream_faults.status(503))
    await course.get(status=1)


async def test_workspace_members_are_not_requested_and_other_modules_are_covered(course):
    await course.module("a", "b", then=":")
    await course.module("b", "log")
    await course.module("outside", "db")
    await course.sh(f"go work init a b && {COMMIT}")
    assert await course.get() == ({"directories": ["a", "b", "outside"], "refs": []}, {})
    assert not [path for path in course.sandbox.upstream.requests if "example.com/b" in path]


async def test_a_second_run_continues_after_the_download_limit(course, monkeypatch):
    monkeypatch.setattr(get_repository, "MAX_REST", 1)
    await course.module("a", "log")
    await course.module("b", "db")
    await course.sh("rm -rf .git")
    assert list((await course.get())[1]) == ["b"]
    assert (await course.get())[1] == {}


async def test_a_commit_cannot_write_outside_its_copy(course, home, monkeypatch):
    (home / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(home / "tmp"))
    await course.module(".")
    tree = r"$(printf '040000 tree %s\t..\n' $(git rev-parse HEAD^{tree}) | git mktree)"
    await course.sh(f"{COMMIT} && git branch odd $(git -c user.name=x -c user.email=x commit-tree -m x {tree})")
    await course.get()
    assert not (home / "tmp" / "go.mod").exists()


async def test_a_named_module_can_be_added_tidied_and_installed_on_any_system(course):
    course.publish("console", "db", files={"m.go": source("db")}, go="1.11")
    main = source("tool", package="main") + "func main() {}\n"
    course.publish("tool", "console", files={"m_windows.go": source("console"), "cmd/x.go": main}, go="1.11")
    await course.get("example.com/tool/cmd@v1.0", "example.com/web")
    await course.module(".", "web", then=":")
    await course.assert_works_offline(
        f"go get example.com/web && {HANDOUT}", "GOOS=windows go install -n example.com/tool/cmd@v1.0"
    )


@pytest.mark.parametrize("setting", ["auto", "local"])
async def test_share_downloads_the_toolchains_of_exercises_and_tools_for_other_systems(course, setting):
    programs = {"bin/go": "#!/bin/sh\n", "bin/gofmt": "", "pkg/tool/x": "", "lib/x": ""}
    platforms = [f"{system}-{cpu}" for system in ("linux", "darwin", "windows") for cpu in ("amd64", "arm64")]
    versions = [f"v0.0.1-go1.{minor}.{platform}" for minor in ("98.0", "99.0", "99.1") for platform in platforms]
    for version in versions:
        course.publish(f"golang.org/toolchain@{version}", files=programs)
    course.publish("lsp", go="1.99.0")
    await course.module("ex", more="toolchain go1.98.0", then=":")
    async with course.sharing("--get", ".", "--get", "example.com/lsp", "--for", "windows", GOTOOLCHAIN=setting):
        wanted = {f"/golang.org/toolchain/@v/{version}.zip" for version in versions if "windows" in version}
        if setting == "local":  # Only `go` itself chooses the newest patch release.
            wanted = {path for path in wanted if "go1.99.1" not in path}
        assert wanted <= set(course.sandbox.upstream.requests)


def publish_toolchains(course):
    programs = {"bin/go": "#!/bin/sh\necho switched\n", "bin/gofmt": "", "pkg/tool/x": "", "lib/x": ""}
    for system in ("linux", "darwin", "windows"):
        for cpu in ("amd64", "arm64"):
            course.publish(f"golang.org/toolchain@v0.0.1-go1.99.0.{system}-{cpu}", files=programs)
    course.publish("lsp", go="1.99.0")


async def test_plain_go_switches_toolchains_offline_after_get(course):
    publish_toolchains(course)
    sandbox = course.sandbox
    project = write_files(sandbox.home / "newer", {"go.mod": "module newer\n\ngo 1.99.0\n"})
    env = {"GOTOOLCHAIN": "auto", "GOMODCACHE": str(sandbox.home / "own"), "GOPROXY": "http://127.0.0.1:9"}
    assert (await sandbox.p2pmods("get", ".", cwd=project, **env)).status == 0
    assert (await sandbox.p2pmods("check", cwd=project, **env)).status == 0
    environ = {**os.environ, **sandbox.env, **env}
    built = await trio.run_process(["go", "build"], cwd=project, env=environ, capture_stdout=True)
    assert built.stdout == b"switched\n"
    shutil.rmtree(sandbox.home / "own" / "cache" / "download" / "sumdb")
    assert (await sandbox.p2pmods("check", cwd=project, **env)).status == 1


async def test_for_applies_to_the_toolchains_that_were_downloaded_earlier(course):
    publish_toolchains(course)
    await course.get("example.com/lsp", GOTOOLCHAIN="auto")
    async with course.sharing("--for", "windows"):
        assert "/golang.org/toolchain/@v/v0.0.1-go1.99.0.windows-arm64.zip" in course.sandbox.upstream.requests


@pytest.mark.parametrize("dead", ["share", "fallback"])
async def test_students_line_lets_go_switch_toolchains(course, dead, tmp_path):
    publish_toolchains(course)
    urls = dict.fromkeys(("share", "fallback"), course.sandbox.upstream.url) | {dead: "http://127.0.0.1:1"}
    student = Student(tmp_path, GOPROXY=f"{urls['fallback']},direct", GOSUMDB=course.sandbox.log.verifier_key)
    line = posix_line(f"{urls['share']}/")
    assert await student.run(line, "go install example.com/lsp@latest") == "switched\n"


async def test_named_modules_can_be_combined(course):
    course.publish("example.com/log@v1.1.0")
    course.publish("a", "log", files={"m.go": source("log")})
    course.publish("b", "example.com/log@v1.1.0")
    await course.get("example.com/a", "example.com/b")
    await course.module(".", "a", "b", then=":")
    await course.assert_works_offline("go mod tidy")
