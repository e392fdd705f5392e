"""The everyday actions, each of which needs a private module.

Every action has a project and a library of its own, so that none prepares another. The library has the releases
OLD and CURRENT. After the user's last build, it gets NEW and then a commit on `main`. Each of them defines a constant
that the others lack, so a project compiles only with the version that its source was written for.

In the shell lines, $LIB is the path of that library, and $OTHER that of one that the project does not use yet.
$MAIN_COMMIT is the library's last commit, and $OWN_COMMIT the user's. $HOSTED is the Git host's directory.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from simulations.lab.day.catalog import VERSIONS
from simulations.lab.day.company import OTHER_PROXY
from simulations.lab.day.toolchain import PROXY_URL

OLD, CURRENT, NEW = VERSIONS
MAIN: Final = "main"
BUILD: Final = "go build ./..."
COMMIT: Final = "git add -A && git commit -qm change"
_GOPLS_LOAD: Final = "go list -e -json=ImportPath,Dir,Error,DepsErrors -compiled -test -deps -- ./..."


class Actor(StrEnum):
    """Who performs an action. The other two have a clone of the project, and have never run `go`."""

    USER = "user"
    NEWCOMER = "new"
    CI = "ci"


@dataclass(frozen=True, slots=True)
class Action:
    """The command `line`, which must select the wanted version. The other fields are shell lines too.

    Before the outage, a teammate creates the project with `past`, by default on CURRENT. The user clones it and runs
    `habit`. The teammate, or with `by_bot` a machine without p2pmods, pushes `news`, which the user fetches.
    The user then runs `switches`, several seconds apart.

    During the outage, the user runs `before`, and then `line`. It has worked if its exit status is 0, and `proof`
    then succeeds with its output on the standard input. With `is_last`, it waits for the end of the earlier actions.
    """

    name: str
    line: str
    proof: str
    before: str = ""
    past: str = ""
    habit: str = BUILD
    news: str = ""
    switches: tuple[str, ...] = ()
    by_bot: bool = False
    actor: Actor = Actor.USER
    is_last: bool = False

    @property
    def needs_other_library(self) -> bool:
        return any("$OTHER" in line for line in (self.past, self.news, self.line))


def constant(version: str) -> str:
    """Return the name of the constant that only this version of a library defines."""
    return re.sub(r"\W", "_", version).upper()


def _write_import(version: str, library: str = "$LIB", file: str = "app.go") -> str:
    source = f'package app\\n\\nimport lib "%s"\\n\\nconst _ = lib.{constant(version)}\\n'
    return f"printf '{source}' {library} >{file}"


def use(version: str, library: str = "$LIB", file: str = "app.go") -> str:
    """Return the shell line with which a developer moves the project to a version, builds it and commits."""
    return f"{_write_import(version, library, file)} && go get {library}@{version} && {BUILD} && {COMMIT}"


def _requires(version: str, library: str = "$LIB") -> str:
    return f'grep -qF "{library} {version}" go.mod && grep -qF "{library} {version} h1:" go.sum'


def _requires_commit(commit: str) -> str:
    return f'grep -q "$LIB v.*-{commit}" go.mod && grep -q "$LIB v.*-{commit} h1:" go.sum'


def _vendors(version: str) -> str:
    return f"grep -q {constant(version)} vendor/$LIB/lib.go"


def _installed(version: str) -> str:
    return f"~/go/bin/tool 2>&1 | grep -qx 'tool {version}'"


def _on_branch(change: str) -> str:
    return f"git switch -qc feature && {change}"


def _elsewhere(line: str) -> str:
    """Return the shell line that runs `line` in another module of the teammate's, which nobody else has."""
    return f'mkdir "$PWD-side" && cd "$PWD-side" && git init -q && go mod init example.com/side && {line}'


def _add_test(package: str) -> str:
    source = f'package {package}\\n\\nimport "testing"\\n\\nfunc TestIt(*testing.T) {{}}\\n'
    return f"printf '{source}' >it_test.go && go test ."


def _makefile(text: str) -> str:
    return f"printf '{text}' >Makefile && {COMMIT}"


def everyday_actions(*, has_gopls: bool) -> list[Action]:
    """Return the actions in the order of the day. Without gopls, the `go list` command that it runs stands for it."""
    current, newer = use(CURRENT), use(NEW)
    branch = _on_branch(newer)
    release = f"{use(OLD)} && git tag v1.0.0 && {current}"
    merge, switch = "git merge -q --ff-only", "git switch -q feature"
    leave = f"git switch -q {MAIN}"
    edit = "echo 'const Edited = 1' >>app.go"
    # Each user has a proxy of their own, which shows whose request it was.
    own_proxy = f"export GOPROXY = {PROXY_URL}/{OTHER_PROXY}/$(USER),direct\\nbuild:\\n\\t{BUILD}\\n"
    generate = f"generate:\\n\\tgo run '$OTHER'/cmd/tool@{CURRENT}\\n"
    clone_library = 'git clone -q https://$LIB.git "$PWD-lib" && cd "$PWD-lib" && git switch -qc $USER'
    push_own_commit = "git add -A && git commit -qm $USER && git push -q $HOSTED/$LIB HEAD"
    own_commit = f"{BUILD} && {clone_library} && {_add_test('lib')} && {push_own_commit}"
    editor = "gopls check app.go" if has_gopls else _GOPLS_LOAD

    def loaded(version: str) -> str:
        if has_gopls:  # It prints a diagnostic for a missing import or constant, and exits with 0.
            return f"! grep -q . && {_requires(version)}"
        return f'output=$(cat) && echo "$output" | grep -qF "@{version}" && ! echo "$output" | grep -q \'"Err"\''

    return [
        Action("build after an edit", BUILD, _requires(CURRENT), edit),
        Action(
            "test the current branch",
            "go test ./...",
            _requires(CURRENT),
            past=f"{current} && {_add_test('app')} && {COMMIT}",
        ),
        Action("tidy the current branch", "go mod tidy", _requires(CURRENT)),
        Action("vendor the current branch", "go mod vendor", _vendors(CURRENT)),
        Action("open the current branch in an editor", editor, loaded(CURRENT)),
        Action("build after a merge", BUILD, _requires(NEW), merge, news=newer),
        Action(
            "vet after a rebase",
            "go vet ./...",
            _requires(NEW),
            f"date >notes && {COMMIT} && git rebase -q",
            news=newer,
        ),
        Action("vendor after a merge", "go mod vendor", _vendors(NEW), merge, news=newer),
        Action("build a fetched branch", BUILD, _requires(NEW), switch, news=branch),
        Action("tidy a fetched branch", "go mod tidy", _requires(NEW), switch, news=branch),
        Action("open a fetched branch in an editor", editor, loaded(NEW), switch, news=branch),
        Action(
            "build a branch that was entered again",
            BUILD,
            _requires(NEW),
            news=branch,
            switches=(switch, leave, switch),
        ),
        Action(
            "return to a branch that was only read",
            BUILD,
            _requires(NEW),
            switch,
            news=branch,
            switches=(switch, leave),
        ),
        Action(
            "return to a branch that was built",
            BUILD,
            _requires(NEW),
            switch,
            news=branch,
            switches=(f"{switch} && {BUILD}", leave),
        ),
        Action(
            "build a branch that pins a commit",
            BUILD,
            _requires_commit("$MAIN_COMMIT"),
            switch,
            news=_on_branch(use(MAIN)),
        ),
        Action(
            "build a branch with a new library",
            BUILD,
            _requires(NEW, "$OTHER"),
            switch,
            news=_on_branch(use(NEW, "$OTHER", "other.go")),
        ),
        Action("build a bot's branch", BUILD, _requires(NEW), switch, news=branch, by_bot=True),
        Action(
            "make a branch, with an exported GOPROXY",
            "make build",
            _requires(NEW),
            switch,
            past=f"{current} && {_makefile(own_proxy)}",
            habit="make build",
            news=branch,
        ),
        Action("build a release tag", BUILD, _requires(OLD), "git switch -q --detach v1.0.0", past=release),
        Action(
            "build an old commit",
            BUILD,
            _requires(OLD),
            "git switch -q --detach HEAD~",
            past=f"{use(OLD)} && {current}",
        ),
        Action(
            "build in a new worktree",
            BUILD,
            _requires(NEW),
            'git worktree add -q "$PWD-feature" feature && cd "$PWD-feature"',
            news=branch,
        ),
        Action("build a clone that was never built", BUILD, _requires(CURRENT), habit=""),
        Action("get a version", f"go get $LIB@{NEW}", _requires(NEW), news=_elsewhere(newer)),
        Action("get @latest", "go get $LIB@latest", _requires(NEW), news=_elsewhere(newer)),
        Action("get -u", "go get -u ./...", _requires(NEW), news=_elsewhere(newer)),
        Action("get @main", "go get $LIB@main", _requires_commit("$MAIN_COMMIT"), news=_elsewhere(use(MAIN))),
        Action(
            "get the user's own commit", "go get $LIB@$OWN_COMMIT", _requires_commit("$OWN_COMMIT"), habit=own_commit
        ),
        Action(
            "tidy after a new import",
            "go mod tidy",
            _requires(NEW, "$OTHER"),
            _write_import(NEW, "$OTHER", "other.go"),
            news=_elsewhere(use(NEW, "$OTHER")),
        ),
        Action(
            "install a teammate's tool",
            f"go install $OTHER/cmd/tool@{NEW}",
            _installed(NEW),
            news=f"go install $OTHER/cmd/tool@{NEW}",
        ),
        Action(
            "make, with `go run TOOL@VERSION`",
            "make generate",
            f"grep -qx 'tool {CURRENT}'",
            past=f"{current} && {_makefile(generate)} && make generate",
            habit=f"{BUILD} && make generate",
        ),
        Action("build after cleaning the cache", BUILD, _requires(CURRENT), "go clean -modcache", is_last=True),
        Action("build as a newcomer", BUILD, _requires(CURRENT), habit="", actor=Actor.NEWCOMER),
        Action("build in a CI job", BUILD, _requires(CURRENT), habit="", actor=Actor.CI),
    ]
