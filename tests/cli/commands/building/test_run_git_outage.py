"""While the Git host is down, `p2pmods run --` makes a command work, or says what will, and leaks no private path."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
import trio

from p2pmods.cli.commands.building.run_wrapper import GoWrapper
from p2pmods.node.control import git_hosts
from p2pmods.sources.upstream.vcs.logins import RejectedLogins
from p2pmods.store.datadir.fs import remove_tree
from simulations.virtual.git_repos import GitHost, git
from tests.scripts import require_git
from tests.sources.upstream.vcs.failing_hosts import LoginHost, saved_login

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("shell scripts")]

LIB = "github.com/corp/lib"
TOOL = f"{LIB}/cmd/tool"
_SSH = """
echo >> {root}/attempts
[ -e {root}/down ] && echo 'ssh: connect to host github.com port 22: Connection refused' >&2 && exit 255
for command; do :; done
exec sh -c "$command"
"""
# It prints its GONOPROXY, and then runs its arguments.
_TOOL = """package main

import "os"

func main() {
	println("tool has <" + os.Getenv("GONOPROXY") + ">")
	if len(os.Args) > 1 {
		files := &os.ProcAttr{Files: []*os.File{nil, os.Stdout, os.Stderr}}
		process, _ := os.StartProcess(os.Args[1], os.Args[1:], files)
		process.Wait()
	}
}
"""
_TEST = """package main

import (
	"os"
	"testing"
)

func TestEnvironment(t *testing.T) {
	if os.Getenv("GONOPROXY") != "" {
		t.Fatal("GONOPROXY is set")
	}
}
"""


class Developer:
    """A user whose project requires LIB at v1.0.0, and whose node also has v1.1.0."""

    def __init__(self, sandbox):
        require_git()
        self.sandbox = sandbox
        self.host = GitHost(sandbox.home / "host")
        root = self.host.root
        (root / "ssh").write_text(_SSH.format(root=shlex.quote(str(root))))
        files = {"go.mod": f"module {LIB}\n\ngo 1.21\n", "lib.go": "package lib\n", "cmd/tool/main.go": _TOOL}
        self.repository = self.host.commit(LIB, files, "v1.0.0")
        self.host.commit(LIB, {"more.go": "package lib\n"}, "v1.1.0")
        self.project = sandbox.project(sums=False)
        (self.project / "main.go").write_text(f'package main\n\nimport _ "{LIB}"\n\nfunc main() {{}}\n')
        (self.project / "main_test.go").write_text(_TEST)
        self.module_cache = sandbox.home / "modules"
        self.env = {
            "GOPRIVATE": "github.com/corp",
            "GOMODCACHE": str(self.module_cache),
            "GIT_CONFIG_COUNT": "1",
            "GIT_CONFIG_KEY_0": f"url.ssh://127.0.0.1{root}/.insteadOf",
            "GIT_CONFIG_VALUE_0": "https://",
            "GIT_SSH_COMMAND": f"sh {root}/ssh",
            "GIT_SSH_VARIANT": "ssh",
            "HTTPS_PROXY": "http://127.0.0.1:9",  # Keep all requests on this machine.
        }

    async def p2pmods(self, *arguments, cwd=None, **env):
        return await self.sandbox.p2pmods(*arguments, cwd=cwd or self.project, **{**self.env, **env})

    async def run(self, line, **options):
        return await self.p2pmods("run", "--", *shlex.split(line), **options)

    async def script(self, text, **options):
        return await self.p2pmods("run", "--", "sh", "-ec", text, **options)

    async def plain_go(self, *arguments):
        env = {**os.environ, **self.sandbox.env, **self.env}
        run = partial(subprocess.run, env=env, cwd=self.project, capture_output=True, check=True)
        return (await trio.to_thread.run_sync(run, ["go", *arguments])).stdout

    async def compile_standard(self, *packages):
        """Fill GOCACHE, which on a busy machine takes longer than a command under test may."""
        await self.plain_go("build", *packages)

    async def follow_hint(self, failed):
        """Type the command of the first hint."""
        command = re.search(r"^hint: .*?`(?:P2PMODS_DATA=\S+ )?p2pmods (.*?)`", failed.err, re.MULTILINE)
        assert failed.status != 0
        assert command, failed.err
        result = await self.p2pmods(*shlex.split(command[1]))
        assert result.status == 0, result.err

    def start_outage(self):
        (self.host.root / "down").touch()
        remove_tree(self.module_cache)

    def count_connections(self):
        return len((self.host.root / "attempts").read_text())

    async def clone(self):
        """Return a clone of LIB that the node knows, and that has uncommitted changes."""
        clone = self.sandbox.home / "my lib"
        git(self.sandbox.home, "clone", "-q", str(self.repository), str(clone))
        assert (await self.p2pmods("projects", "add", clone)).status == 0
        (clone / "lib.go").write_text("package unfinished\n")
        return clone


@pytest.fixture
async def ada(sandbox, monkeypatch):
    monkeypatch.setattr(git_hosts, "HOST_TIMEOUT", 600)
    ada = Developer(sandbox)
    swarm = {"P2PMODS_MESH": "on", "P2PMODS_PEER_LISTEN": "127.0.0.1:0", "P2PMODS_SWARM": f"tests:{'5a' * 32}"}
    ada.env |= swarm
    with sandbox.node(**swarm, HTTPS_PROXY=ada.env["HTTPS_PROXY"]):
        await ada.plain_go("get", f"{LIB}@v1.0.0")
        fetched = await ada.p2pmods("get", f"{LIB}@v1.0.0", f"{LIB}@v1.1.0", GOMODCACHE=str(sandbox.home / "other"))
        assert fetched.status == 0, fetched.err
        remove_tree(sandbox.home / "other")
        yield ada
    assert not [path for path in sandbox.upstream.requests if "corp" in path]


async def join_team(ada):
    assert (await ada.p2pmods("swarm", "create", "team", "--private", "github.com/corp")).status == 0


async def test_go_commands_work_after_a_cleaned_cache(ada):
    await ada.compile_standard("os")
    outside = ada.sandbox.home
    for line, directory in [
        ("go test -n .", None),  # Compiling the testing package is slow.
        (f"go run {TOOL}@v1.0.0", None),
        (f"go install {TOOL}@latest", outside),
        ("go get -u .", None),
        (f"go get {LIB}@v1.0.0", None),
        (f"go get {LIB}@latest", None),
    ]:
        ada.start_outage()
        result = await ada.run(line, cwd=directory)
        assert result.status == 0, (line, result.out, result.err)
        if line.endswith(("-u .", f"{LIB}@latest")):
            assert f"{LIB} v1.1.0" in (ada.project / "go.mod").read_text()


async def test_scripts_work_and_their_programs_get_the_users_gonoproxy(ada):
    await ada.compile_standard("testing", "testing/internal/testdeps")
    (ada.project / "generate.go").write_text(f"package main\n\n//go:generate go run {TOOL}@v1.1.0\n")
    for text, directory in [
        ("go build . && go mod tidy", None),
        ('"$(go env GOROOT)/bin/go" build .', None),
        ("go -C project test -vet=off . && go run -C project .", ada.sandbox.home),
        ("go generate", None),
        (f"go install {TOOL}@v1.1.0 && go run {TOOL}@latest", None),
        (f"go run {TOOL}@v1.0.0 /bin/sh -c 'go list -m {LIB}@latest' | grep v1.1.0", None),
    ]:
        ada.start_outage()
        result = await ada.script(text, cwd=directory)
        assert result.status == 0, (text, result.out, result.err)
        assert ("tool has <>" in result.err) == (TOOL in text or "generate" in text)


@pytest.mark.parametrize("has_team", [False, True])
async def test_a_host_that_hangs_after_connecting_is_not_tried_again(ada, monkeypatch, has_team):
    if has_team:
        await join_team(ada)
    monkeypatch.setattr(git_hosts, "HOST_TIMEOUT", 1)
    remove_tree(ada.module_cache)
    with LoginHost() as silent:
        silent.anonymous = None
        result = await ada.script(f"go get {TOOL}@latest", **silent.route())
    assert result.status == 0, result.err
    if not has_team:  # A team's node also contacts the host for itself, but the command has not waited for that.
        assert silent.requests <= 2, "the check makes one request that may log in, and an anonymous one"


async def test_the_users_own_exec_flag_is_kept(ada):
    ada.start_outage()
    for text in (f"go run -exec env {TOOL}", f"GOFLAGS='-exec=env -modcacherw' go run {TOOL}"):
        assert "tool has <>" in (await ada.script(text)).err
    assert "exe" in (await ada.script(f"GOFLAGS=-exec=echo go run {TOOL} exe")).out


@pytest.mark.parametrize("has_team", [False, True])
async def test_a_scripts_own_proxy_gets_no_private_path(ada, has_team):
    if has_team:
        await join_team(ada)
    ada.start_outage()
    proxy = ada.sandbox.upstream.url
    for value in (proxy, f"{proxy},$GOPROXY", f"$GOPROXY,{proxy}"):
        failed = await ada.script(f"export GOPROXY={value}; go build . && echo built; go install {TOOL}@v1.1.0")
        assert (failed.status, failed.out) == (1, "built\n")
        assert "run it by itself" in failed.err
    if not has_team:
        started = await ada.run(f"go run {TOOL}@v1.0.0 /usr/bin/env GOPROXY={proxy} go list -m {LIB}@v1.9.0")
        assert "git ls-remote" in started.err
    assert (await ada.run(f"go install {TOOL}@v1.1.0")).status == 0
    assert (await ada.script(f'GOPROXY="$GOPROXY,direct" go list -m {LIB}@latest')).status == 0
    assert not [path for path in ada.sandbox.upstream.requests if "corp" in path]


@pytest.mark.parametrize("has_team", [False, True])
async def test_a_script_may_still_choose_a_corporate_proxy(ada, has_team):
    if has_team:
        await join_team(ada)
    ada.start_outage()
    assert (await ada.script("GOPROXY=http://127.0.0.1:9 GONOPROXY=none go env GONOPROXY")).out == "none\n"


async def test_a_running_clean_only_delays_the_files_for_a_script(ada, monkeypatch):
    answers = iter([True, True])
    monkeypatch.setattr("p2pmods.cli.modules.get_direct.is_cleaning_module_cache", lambda: next(answers, False))
    ada.start_outage()
    result = await ada.script(f"GOPROXY={ada.sandbox.upstream.url} go build .")
    assert (result.status, list(answers)) == (0, []), result.err


async def test_a_teams_script_keeps_the_node_for_a_go_command_outside_path(ada):
    await join_team(ada)
    ada.start_outage()
    assert (await ada.script(f'"$(go env GOROOT)/bin/go" list -m {LIB}@latest')).out == f"{LIB} v1.1.0\n"


async def test_a_scripts_own_patterns_count_once_the_node_knows_them(ada):
    ada.start_outage()
    query = f"go list -m {LIB}@latest"
    assert (await ada.script(f"GOPRIVATE=github.com/corp {query}", GOPRIVATE="")).status == 0
    assert (await ada.script(f"GONOPROXY=github.com/corp {query}", GOPRIVATE="")).status == 0
    unknown = await ada.script("GOPRIVATE=github.com/corp2 go list -m github.com/corp2/lib@latest")
    assert "run it by itself" in unknown.err, "it must not be requested from the node"


async def test_with_the_host_up_or_in_ci_the_environment_is_unchanged(ada):
    show = "command -v go; go env GONOPROXY"
    expected = (await ada.script(show, GOPRIVATE="github.com/corp", CI="true")).out
    assert str(ada.sandbox.data) not in expected
    assert (await ada.script(show)).out == expected
    git(ada.repository, "branch", "fix/slash")  # No proxy can resolve this name.
    assert (await ada.run(f"go list -m {LIB}@fix/slash")).status == 0
    await ada.plain_go("build", ".")
    before = ada.count_connections()
    assert [(await ada.run(line)).status for line in ("go build .", "go run .")] == [0, 0]
    ada.start_outage()
    assert (await ada.script(show, CI="true")).out == expected
    assert ada.count_connections() == before


async def test_with_the_host_up_a_teams_script_has_the_real_go_and_a_clean_is_not_undone(ada):
    await join_team(ada)
    remove_tree(ada.module_cache)
    result = await ada.script('command -v go; echo "$GONOPROXY"')
    assert result.out.split() == [shutil.which("go"), "none"]
    assert not ada.module_cache.exists()


async def test_a_script_may_save_the_path_of_go_and_change_its_path(ada):
    ada.start_outage()
    shim = 'mkdir bin; printf \'#!/bin/sh\\nexec %s "$@"\\n\' "$saved" >bin/go; chmod +x bin/go'
    uses = 'PATH=/nowhere "$saved" version; PATH=$PWD/bin:$PATH go version'
    result = await ada.script(f"saved=$(command -v go); {shim}; {uses}")
    assert result.out.count("go version") == 2, result.err


async def test_a_rejected_login_is_not_repeated_by_the_next_run(ada):
    ssh = ada.host.root / "ssh"
    attempts = shlex.quote(str(ada.host.root / "attempts"))
    ssh.write_text(f"printf . >>{attempts}; echo 'git@github.com: Permission denied (publickey).' >&2; exit 255")
    await ada.script("true")
    after_first = ada.count_connections()
    assert (await ada.script("true")).status == 0
    assert ada.count_connections() == after_first


async def test_after_rejected_logins_the_commands_own_login_decides(ada):
    RejectedLogins(ada.sandbox.data).record("github.com", 3)
    remove_tree(ada.module_cache)
    with LoginHost() as host:
        saved_login(ada.sandbox.home, host)
        env = host.route() | {"GIT_CONFIG_GLOBAL": str(ada.sandbox.home / ".gitconfig")}
        assert (await ada.script("true", **env)).status == 0
        typed = await ada.script("command -v go", GIT_TERMINAL_PROMPT="1", **env)
        assert (typed.out.strip(), host.logins) == (shutil.which("go"), [])

        host.after_login = 401
        rejected = await ada.run(f"go get {LIB}@latest", **env)
        assert (rejected.status, "is down" in rejected.err) == (1, False), rejected.err

        host.after_login = 503
        result = await ada.script(f"go get {LIB}@latest", **env)
        assert result.status == 0, result.err
        assert f"{LIB} v1.1.0" in (ada.project / "go.mod").read_text()


async def test_without_the_wrapper_builds_work_and_the_hint_for_a_tool_does(ada, monkeypatch):
    monkeypatch.setattr(GoWrapper, "install", lambda *_: None)
    ada.start_outage()
    assert (await ada.script("go build .")).status == 0
    await ada.follow_hint(await ada.run(f"go run {TOOL}@v1.1.0"))


async def test_a_saved_path_of_the_wrapper_is_plain_go(ada):
    ada.start_outage()
    wrapper = (await ada.script("command -v go")).out.strip()
    assert Path(wrapper).resolve().is_relative_to(ada.sandbox.data.resolve())
    for saved, path in [(wrapper, "/nowhere"), (os.path.normpath(wrapper), os.environ["PATH"])]:
        env = os.environ | ada.env | {"PATH": path}
        done = await trio.run_process([saved, "env", "GONOPROXY"], env=env, capture_stdout=True)
        assert done.stdout == b"github.com/corp\n"


def write_script(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return path


async def test_the_wrappers_path_starts_like_that_of_the_go_that_it_stands_for(ada):
    """pre-commit chooses between its own Go and the system's by whether the path is below HOME or has `shims`."""
    ada.start_outage()
    go = Path(shutil.which("go"))
    shim = write_script(ada.sandbox.home / "shims" / "go", f'exec "{go}" "$@"')
    link = ada.sandbox.home / "link"
    link.symlink_to(write_script(ada.sandbox.home / "a" / "b" / "c" / "go", f'exec "{go}" "$@"').parent)
    for directory in (go.parent, shim.parent, link):
        path = f"{directory}:{os.environ['PATH']}"
        found = (await ada.script(f"go list -m {LIB}@latest >&2 && command -v go", PATH=path)).out.strip()
        assert Path(found).is_relative_to(directory)
        assert Path(found).samefile(os.path.normpath(found))


async def test_a_shim_gets_the_node_unless_it_sets_its_own_proxy(ada):
    ada.start_outage()
    for setting, status in [("", 0), (f"GOPROXY={ada.sandbox.upstream.url}", 1)]:
        shim = write_script(ada.sandbox.home / "shims" / "go", f'{setting} exec "{shutil.which("go")}" "$@"')
        result = await ada.script(f"go list -m {LIB}@latest", PATH=f"{shim.parent}:{os.environ['PATH']}")
        assert result.status == status, result.err
    assert not [path for path in ada.sandbox.upstream.requests if "corp" in path]


@pytest.mark.parametrize("has_team", [False, True])
async def test_a_launcher_that_puts_its_own_go_first_gets_the_node_but_not_with_its_own_proxy(ada, has_team):
    if has_team:
        await join_team(ada)
    ada.start_outage()
    own_go = Path(shutil.which("go")).parent
    for name, words in [("mise", "-C . exec go@1 --"), ("direnv", "exec .")]:
        text = f'shift {len(words.split())}; PATH="{own_go}:$PATH" GOPROXY=${{OWN_PROXY:-$GOPROXY}} exec "$@"'
        launcher = f"{shlex.quote(str(write_script(ada.sandbox.home / name, text)))} {words}"
        result = await ada.run(f"{launcher} sh -c 'go list -m {LIB}@latest; command -v go'")
        assert result.out.startswith(f"{LIB} v1.1.0\n{own_go}/"), result.err
        assert (await ada.run(f"{launcher} go list -m {LIB}@latest", OWN_PROXY=ada.sandbox.upstream.url)).status == 1
    assert not [path for path in ada.sandbox.upstream.requests if "corp" in path]


async def test_the_arguments_of_a_mise_task_are_not_taken_for_a_command(ada):
    ada.start_outage()
    mise = write_script(ada.sandbox.home / "mise", 'echo "$@"')
    for words in ("run x -- a", "-E x build -- a", "exec --"):
        assert (await ada.p2pmods("run", "--", mise, *words.split())).out == f"{words}\n"


@pytest.mark.skipif(sys.platform != "linux", reason="only /proc has the first values of the shell's own variables")
@pytest.mark.parametrize(
    "own", [{}, {"PWD": "/old", "OLDPWD": "/older", "SHLVL": "7", "_": "x", "IFS": "o", "PS1": "$ ", "OPTIND": "3"}]
)
async def test_a_program_gets_its_variables_through_the_wrapper_unchanged(ada, own):
    ada.start_outage()
    await ada.compile_standard("os")
    variables = own | {"app.mode": "a\nb", "BASH_FUNC_read%%": "() { exit 9; }", "SHELLOPTS": "errexit:noexec"}
    start = ["env", "-uPWD", "-uOLDPWD", "-uSHLVL", "-u_", *(f"{name}={value}" for name, value in variables.items())]
    command = [*start, "go", "-C", ada.project, "run", TOOL, "/usr/bin/env", "-0"]

    async def seen(*, ci):
        result = await ada.p2pmods("run", "--", *command, cwd=ada.sandbox.home, CI=ci)
        found = dict(entry.split("=", 1) for entry in result.out.split("\0")[:-1])
        assert found.items() >= variables.items(), result.err
        is_wrapped = "_P2PMODS_WRAPPER" in found
        expected_to_differ = ("_P2PMODS_", "PATH", "GOPROXY", "CI")
        return is_wrapped, {name: value for name, value in found.items() if not name.startswith(expected_to_differ)}

    is_wrapped, wrapped = await seen(ci="")
    assert is_wrapped
    assert await seen(ci="true") == (False, wrapped)


async def test_a_version_that_nobody_has_is_named(ada):
    ada.host.commit(LIB, {"new.go": "package lib\n"}, "v1.2.0")
    (ada.project / "go.sum").unlink()  # The node has the files of the earlier version.
    await ada.plain_go("get", f"{LIB}@v1.2.0")
    ada.start_outage()
    failed = await ada.run("go vet -n .")
    assert f"no copy of {LIB}@v1.2.0" in failed.err


async def test_a_branch_fails_with_the_newest_available_version(ada):
    ada.start_outage()
    for target in (LIB, TOOL):
        await ada.follow_hint(await ada.run(f"go get {target}@main"))
    assert f"{LIB} v1.1.0" in (ada.project / "go.mod").read_text()


@pytest.mark.parametrize("kind", ["tag", "hash", "go.sum"])
async def test_a_version_in_the_users_clone_fails_with_the_publish_command(ada, kind):
    ada.host.commit(LIB, {"wanted.go": "package lib\n"}, *(["v1.2.0"] if kind == "tag" else []))
    from_git = json.loads(await ada.plain_go("mod", "download", "-json", f"{LIB}@main"))
    if kind == "go.sum":
        await ada.plain_go("get", f"{LIB}@main")
    ada.host.commit(LIB, {"later.go": "package lib\n"})
    await ada.clone()
    ada.start_outage()
    lines = {"tag": f"go get {TOOL}@v1.2.0", "hash": f"go get {LIB}@{from_git['Version'][-12:-4]}"}
    line = lines.get(kind, "go build .")
    await ada.follow_hint(await ada.run(line))
    assert (await ada.run(line)).status == 0
    assert f"{LIB} {from_git['Version']} {from_git['Sum']}\n" in (ada.project / "go.sum").read_text()


async def test_publish_is_not_suggested_for_a_tag_that_the_clone_lacks_or_has_moved(ada):
    ada.host.commit(LIB, {"wanted.go": "package lib\n"}, "v1.2.0")
    await ada.plain_go("get", f"{LIB}@v1.2.0")
    git(await ada.clone(), "tag", "-f", "v1.2.0", "v1.1.0")
    ada.start_outage()
    for line in ("go build .", "go mod download", f"go get {LIB}@v1.3.0"):
        failed = await ada.run(line)
        assert (failed.status, "p2pmods publish" in failed.err) == (1, False)
