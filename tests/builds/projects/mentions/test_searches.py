"""Which owners a working tree and a commit mention. Their files are untrusted, and never run."""

from __future__ import annotations

import errno
import os

import pytest

from p2pmods.builds.projects.git.commits import CommitReader
from p2pmods.builds.projects.git.repository import Repository
from p2pmods.builds.projects.mentions import commit_search, tree_search
from p2pmods.builds.projects.mentions.commit_search import CommitSearch
from p2pmods.builds.projects.mentions.file_text import MAX_TEXT_SIZE, included_files, mentions_in
from p2pmods.builds.projects.mentions.tree_search import FOR_COMMAND, FULL, Budget, search_trees, tops_of
from simulations.virtual.git_repos import git
from tests.builds.projects.samples import write_files

pytestmark = pytest.mark.posix("the tests run Git with a Unix PATH, and create links")

ACME, CORP, TESTIFY = "github.com/Acme-Inc", "git.corp.example", "github.com/stretchr"
PUBLIC = ["github.com/docker/cli", "github.com/pkg/errors", "github.com/golang/mock", "gorm.io/gorm", "dario.cat/x"]
PATHS = [f"{ACME}/lib", f"{CORP}/lib", f"{TESTIFY}/testify", "golang.org/x/mod", *PUBLIC]
SETTING = "GOPRIVATE=corp.example\n"
BUMPS = "".join(f"- Bump {path} from 1.0.0 to 1.1.0\n- Update [{path}](https://{path})\n" for path in PATHS)
SUMS = "".join(f"{path} v1.0.0 h1:x\n" for path in PATHS)
USUAL_CI = """
env:
  GOPRIVATE: github.com/acme-inc/*
steps:
  - run: git config --global url."https://${{ secrets.TOKEN }}@github.com/".insteadOf "https://github.com/"
  - run: docker run golang go test ./pkg/... && cat gorm.log
  - run: go install github.com/golang/mock/mockgen@latest
"""
CASES = {
    "Containerfile": ({"a/b/Containerfile": "ENV GOPRIVATE github.com/acme-inc"}, {ACME}),
    "Jenkinsfile": ({"Jenkinsfile": "withEnv(['GONOSUMDB=*.corp.example']) {}"}, {CORP}),
    "login": ({"Dockerfile": f"FROM golang\nARG GOPRIVATE\nRUN {USUAL_CI.splitlines()[4]}"}, set()),
    "login to an account": ({"x": "ARG GOPRIVATE\nurl.ssh://git@/.insteadOf https://github.com/acme-inc"}, {ACME}),
    "braces": ({"x": "export GOPRIVATE=$(echo github.com/{beta,{x,acme-inc}} | tr ' ' ,)"}, {ACME}),
    "suffix braces": ({"x": "GOPRIVATE=github.com/acme{,-inc}"}, {ACME}),
    "domain braces": ({"x": "GOPRIVATE=git.{corp,other}.example"}, {CORP}),
    "variable": ({"Makefile": "ORG := acme-inc\n\n\nexport GOPRIVATE = github.com/$(ORG)"}, {ACME}),
    "host variable": ({"x": "H=github.com\n\nGOPRIVATE=$H/acme-inc"}, {ACME}),
    "domain variable": ({"x": "NAME=corp\n\nGOPRIVATE=git.${NAME}.example"}, {CORP}),
    "default": ({".envrc": 'export GONOSUMDB="${GONOSUMDB:-corp.example/*}"'}, {CORP}),
    "appended": ({".env": "GOPRIVATE=${GOPRIVATE:+$GOPRIVATE,}corp.example/*"}, {CORP}),
    "after a variable": ({"x": "GOPRIVATE=$(OLD)github.com/acme-inc"}, {ACME}),
    "account glob": ({"x": "GOPRIVATE=github.com/acme-*"}, {ACME}),
    "glob in a variable": ({"Makefile": "ORG := acme-*\n\n\nexport GOPRIVATE = github.com/$(ORG)"}, {ACME}),
    "any host": ({"x": "GOPRIVATE=*/acme-inc"}, {ACME}),
    "domain glob": ({"x": "GOPRIVATE=*.corp.*"}, {CORP}),
    "letter case": ({"x.ps1": "$env:GoPrivate = 'GitHub.com/ACME-INC'"}, {ACME}),
    "UTF-16": ({"x.ps1": "$env:GOPRIVATE = 'corp.example'".encode("utf-16")}, {CORP}),
    "UTF-16 without a mark": ({"x.ps1": "$env:GOPRIVATE = 'corp.example'".encode("utf-16-be")}, {CORP}),
    "byte order mark": ({"x": f"# Set GOPRIVATE.\r\n{SETTING}\r\nget {TESTIFY}".encode("utf-16")}, {CORP}),
    "magefile": ({"mage.go": 'const org = "acme-inc"\n\nos.Setenv("GOPRIVATE", "github.com/"+org)'}, {ACME}),
    "JSON": ({"x.json": r'{"run": "cd x\nGOPRIVATE=github.com\/acme-inc\ncorp.example"}'}, {ACME, CORP}),
    "continued": ({"x": "GOPRIVATE=a.example/x,\\\n b.example,\\\n corp.example"}, {CORP}),
    "include": ({"Makefile": "include $(D)/mk/a.mk\nGOPRIVATE=github.com/$(O)", "mk/a.mk": "O=acme-inc"}, {ACME}),
    "cat": ({"ci/x.sh": "GOPRIVATE=$(cat .private)", ".private": "corp.example"}, {CORP}),
    "vendored script": ({"vendor/x/go.mk": SETTING}, {CORP}),
    "usual CI": ({"ci.yml": USUAL_CI}, {ACME}),
    "README": ({"README.md": "Set GOPRIVATE if you use github.com. We use Go."}, set()),
    "README with a link": ({"README.md": f"Set GOPRIVATE.\n\nSee https://{TESTIFY}/testify."}, {TESTIFY}),
    "broad patterns": ({"x": "GONOSUMDB=*,*.*,*.com,github.com,github.com/*,golang.org"}, set()),
    "changelog": ({"CHANGELOG.md": f"- Set {SETTING}\n{BUMPS}"}, {CORP}),
    "go.mod": ({"go.mod": f"// Set GOPRIVATE.\nrequire (\n{SUMS})"}, set()),
    "go.sum": ({"go.sum": f"{SUMS}a.example/goprivate v1.0.0 h1:x\n"}, set()),
    "vendored code": ({"vendor/golang.org/x/mod/module/module.go": f"// GOPRIVATE\n{BUMPS}"}, set()),
    "other identifier": ({"x.go": f'import "{TESTIFY}/testify"\nvar argoPrivateKey'}, set()),
    "no variable": ({"x": BUMPS, "y": "GOPRIVATE=a.example/x"}, set()),
    "binary": ({"tool": b"\x7fELF\0\0" + SETTING.encode()}, set()),
    "large binary": ({"tool": SETTING.encode() + bytes(MAX_TEXT_SIZE)}, set()),
    "large text": ({"data.csv": "a" * (MAX_TEXT_SIZE + 1), "x": SETTING}, {CORP}),
}

HOSTILE_UNITS = [
    *("$(", "{{", "a", "a.", "a/", "*", "*a.b*,", "%", "[", "GOPRIVATE=", "a.b/c,", "include ", " ", ":1", "`", '"'),
    *("\nimport (", "\n", "\n## a", "\n---", "\n// GOPRIVATE:\n", "[a](", "*/", "gitlab.com/*/*"),
]


def write(directory, files):
    for name, content in files.items():
        write_files(directory, {name: ""})
        (directory / name).write_bytes(content if isinstance(content, bytes) else content.encode())


def commit(directory, files):
    write(directory, files)
    git(directory, "init", "-q")
    git(directory, "add", "-A")
    git(directory, "commit", "-qm", "change")
    return (directory / ".git" / (directory / ".git/HEAD").read_text().split()[1]).read_text().strip()


def reader_of(directory):
    return CommitReader(Repository.at(directory), {"PATH": os.environ["PATH"]}, 60)


def found(mentions):
    return mentions.patterns_for(PATHS), mentions.is_complete


def in_tree(directory, budget=FULL):
    return found(search_trees(tops_of([directory]), budget, first=directory))


@pytest.mark.parametrize("case", CASES)
def test_working_tree(tmp_path, case):
    files, owners = CASES[case]
    write(tmp_path, files)
    assert in_tree(tmp_path) == (owners, True)


@pytest.mark.slow
async def test_commits_give_the_same_results_whichever_is_searched_first(tmp_path):
    expected = {}
    for files, owners in CASES.values():
        expected[commit(tmp_path, files)] = owners, True
        git(tmp_path, "rm", "-rq", ".")
    for commits in list(expected), list(reversed(expected)):
        results = await CommitSearch().search(reader_of(tmp_path), commits)
        assert {name: found(results[name]) for name in results} == expected


@pytest.mark.parametrize(("marker", "owners"), [(".gitmodules", {CORP}), ("README", set())])
def test_only_a_superprojects_files_apply_to_a_nested_repository(tmp_path, marker, owners):
    write_files(tmp_path, {".git/HEAD": "", "ci/x": SETTING, "lib/.git": "", "lib/api/go.mod": "", marker: ""})
    assert in_tree(tmp_path / "lib/api") == (owners, True)


def test_ignored_file_and_links_count_but_a_link_is_followed_only_one_level(tmp_path):
    outside = write_files(
        tmp_path / "outside", {"a/x": "GOPRIVATE=github.com/acme-inc", "a/b/x": f"GOPRIVATE={TESTIFY}"}
    )
    shop = write_files(tmp_path / "shop", {".git/HEAD": "", ".gitignore": ".envrc"})
    (shop / ".envrc").symlink_to(write_files(outside, {"envrc": SETTING}) / "envrc")
    for name, target in {"scripts": outside / "a", "loop": "loop", "self": ".", "broken": "missing"}.items():
        (shop / name).symlink_to(target)
    os.mkfifo(shop / "pipe")
    assert in_tree(shop) == ({ACME, CORP}, True)


@pytest.mark.parametrize(("code", "is_complete"), [(errno.EACCES, True), (errno.EPERM, False), (errno.EIO, False)])
def test_only_another_users_file_may_stay_unread(tmp_path, monkeypatch, code, is_complete):
    def open_unless_in_volume(path):  # Permissions would not stop root.
        if path.name == "dump.rdb":
            raise OSError(code, os.strerror(code))
        return path.open("rb")

    monkeypatch.setattr(tree_search, "open_for_reading", open_unless_in_volume)
    write_files(tmp_path, {"Makefile": SETTING, "data/dump.rdb": "x"})
    assert in_tree(tmp_path) == ({CORP}, is_complete)


@pytest.mark.parametrize("name", ["shop", "volume"])
@pytest.mark.parametrize("code", [errno.EACCES, errno.ENOENT, errno.EIO])
def test_only_an_unusable_subdirectory_may_stay_unlisted(tmp_path, monkeypatch, code, name):
    def scandir_unless_named(path, scandir=os.scandir):  # Permissions would not stop root.
        if path.endswith(name):
            raise OSError(code, os.strerror(code))
        return scandir(path)

    shop = write_files(tmp_path / "shop", {"Makefile": SETTING, "volume/x": "x"})
    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", scandir_unless_named)
        result = in_tree(shop)
    assert result == (({CORP}, code != errno.EIO) if name == "volume" else (set(), False))


@pytest.mark.parametrize(("offset", "owners"), [(7999, set()), (8000, {CORP})])
def test_null_byte_makes_a_file_binary_where_it_does_for_git(tmp_path, offset, owners):
    write(tmp_path, {"x": SETTING.ljust(offset) + "\0"})
    assert in_tree(tmp_path) == (owners, True)


@pytest.mark.parametrize(("size", "result"), [(4 << 20, ({CORP}, True)), ((4 << 20) + 1, (set(), False))])
def test_file_is_searched_up_to_four_mebibytes(tmp_path, size, result):
    write(tmp_path, {"x": SETTING.ljust(size, "a")})
    assert in_tree(tmp_path) == result


@pytest.mark.parametrize(("name", "owners"), [("site/CHANGELOG.md", set()), ("site/guide.md", {TESTIFY})])
def test_changelog_counts_only_near_the_variable(name, owners):
    text = f"Set GOPRIVATE.\n\n\nSee https://{TESTIFY}/testify.\n"
    assert mentions_in(name, text).patterns_for(PATHS) == owners


def test_home_directory_is_not_searched(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(write_files(tmp_path, {"go.mod": "", ".history": SETTING})))
    assert in_tree(tmp_path) == (set(), False)


def test_clone_that_is_also_the_home_directory_is_searched(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(write_files(tmp_path, {".git/HEAD": "", "go.mod": "", "Makefile": SETTING})))
    assert in_tree(tmp_path) == ({CORP}, True)


@pytest.mark.parametrize("budget", [Budget(5, 1 << 20), Budget(100, 200)])
def test_search_beyond_its_budget_is_incomplete_but_starts_at_the_project(tmp_path, budget):
    write_files(tmp_path, {".git/HEAD": "", "z/api/Makefile": SETTING} | {f"a/{n}": "x" * 100 for n in range(9)})
    assert in_tree(tmp_path / "z/api", budget) == ({CORP}, False)
    assert in_tree(tmp_path / "z/api", FOR_COMMAND) == ({CORP}, True)


async def test_huge_file_with_a_variable_is_not_searched(tmp_path):
    name = commit(tmp_path, {"x": " " * MAX_TEXT_SIZE + SETTING})
    assert in_tree(tmp_path) == (set(), False)
    assert not (await CommitSearch().search(reader_of(tmp_path), [name]))[name].is_complete


def test_only_a_changed_directory_is_read_again(tmp_path, monkeypatch):
    monkeypatch.setattr(tree_search, "_TIME_RESOLUTION", -1)
    write_files(tmp_path, {"a/x": "x" * 1000, "b/x": "x"})
    assert [in_tree(tmp_path), in_tree(tmp_path, Budget(100, 0))] == 2 * [(set(), True)]
    write_files(tmp_path, {"b/x": SETTING})
    assert in_tree(tmp_path, Budget(100, 100)) == ({CORP}, True)


async def test_each_blob_is_read_once(tmp_path, monkeypatch):
    read, search = [], CommitSearch()
    monkeypatch.setattr(commit_search, "text_with_variable", lambda content: read.append(content) or "")
    first, second = commit(tmp_path, {"a": "1", "b": "2"}), commit(tmp_path, {"b": "3"})
    await search.search(reader_of(tmp_path), [first, second])
    await search.search(reader_of(tmp_path), [second, commit(tmp_path, {"c": "4"})])
    assert sorted(read) == [b"1", b"2", b"3", b"4"]


async def test_search_beyond_its_size_continues_next_time(tmp_path, monkeypatch):
    monkeypatch.setattr(commit_search, "MAX_SEARCHED_SIZE", 150)
    monkeypatch.setattr(commit_search, "_BATCH_SIZE", 100)
    name, search = commit(tmp_path, {"a": SETTING.ljust(100), "b": "b" * 100}), CommitSearch()
    results = [(await search.search(reader_of(tmp_path), [name]))[name] for _ in range(2)]
    assert (results[0].is_complete, found(results[1])) == (False, ({CORP}, True))


async def test_search_survives_the_deletion_of_its_first_commit(tmp_path):
    search = CommitSearch()
    first = commit(tmp_path, {"a": SETTING})
    await search.search(reader_of(tmp_path), [first])
    second = commit(tmp_path, {"b": "text"})
    (tmp_path / ".git/objects" / first[:2] / first[2:]).unlink()
    results = await search.search(reader_of(tmp_path), [second, "f" * 40])
    assert list(map(found, results.values())) == [({CORP}, True), (set(), False)]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["x.go", "x.md"])
@pytest.mark.parametrize("unit", HOSTILE_UNITS)
def test_hostile_text_is_searched(unit, name):
    text = f"{SETTING}GONOSUMDB={unit * ((1 << 18) // len(unit))}"
    assert len(included_files(name, text)) <= 40
    assert mentions_in(name, text).patterns_for(PATHS) == {CORP}
