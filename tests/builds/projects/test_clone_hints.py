"""The hint appears in the errors of the real `go` and Git, and changes nothing else."""

from __future__ import annotations

import os
import shutil
import subprocess
from functools import partial

import pytest

from p2pmods.builds.projects.go_cache import clone_hints
from p2pmods.builds.projects.go_cache.cache_history import CacheHistory
from p2pmods.builds.projects.go_cache.cache_writer import CacheBeingCleaned, CacheWriter
from p2pmods.builds.projects.go_cache.clone_hints import CloneHints, has_hints, remove_hints
from p2pmods.config.state.git_hint_file import FILE_NAME, OLD_FILE_NAME, hint_content
from p2pmods.store.module_cache import ModuleCache
from simulations.virtual.git_repos import GitHost, git

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("Git")]

REPOSITORY = "github.com/acme/lib"
LIB = f"{REPOSITORY}/v2"
FILES = {"go.mod": f"module {LIB}\n", "lib.go": "package lib\n"}
HINT = "hint: if your Git host is down, try again, or put `p2pmods run --` before the command"


class Laptop:
    def __init__(self, directory, name="home"):
        self.host = GitHost(directory / "host")
        self.home = directory / name
        self.data = self.home / "data"
        self.data.mkdir(parents=True)
        self.cache = ModuleCache(self.home / "mod")
        self.cache.directory.mkdir(mode=0o755)
        self.clones = self.cache.directory / "cache" / "vcs"
        self.hints = CloneHints(self.data)

    def config(self):
        (config,) = self.clones.glob("*/config")
        return config

    def add_old_hint(self, state):
        """Leave what an earlier release did. Return the clone's configuration without the include."""
        old = self.data / OLD_FILE_NAME
        old.write_bytes(hint_content())
        include = f'[includeIf "gitdir/i:{self.clones}/"]\n\tpath = "{old}"\n'
        if state == "clone":
            self.download(is_host_up=False)
            self.config().write_text(f"{self.config().read_text()}\n{include}")
        else:
            self.add_hints(LIB)
            (self.clones / FILE_NAME).unlink()
            self.config().write_text(include)
        if state == "used stub":
            assert self.shows_hint()
        history = CacheHistory(self.data, list)
        history.record(self.cache)
        history.save()
        return self.config().read_text().replace(include, "")

    def add_hints(self, *paths, is_cleaning=False):
        self.hints.add(self.cache, CacheWriter(self.cache, lambda: is_cleaning, may_create=False), paths)

    def download(self, *, is_host_up, cache=None, scheme="http"):
        """Return the status and all output of `go`, without the cache's path."""
        cache = str(cache or self.cache.directory)
        env = {"PATH": os.environ["PATH"], "HOME": str(self.home), "GOMODCACHE": cache, "GOPRIVATE": "*"}
        env |= {"GOFLAGS": "-modcacherw", "GOTOOLCHAIN": "local", "GOENV": "off", **self.host.extra_env}
        env["https_proxy"] = "http://127.0.0.1:1"  # After a failure, `go` asks github.com whether it has the page.
        if not is_host_up:
            env["GIT_CONFIG_KEY_0"] = f"url.{scheme}://127.0.0.1:1/.insteadOf"
            env["GIT_ALLOW_PROTOCOL"] = scheme
        command = ["go", "list", "-m", "-json", f"{LIB}@latest"]
        done = subprocess.run(command, env=env, cwd=self.home, capture_output=True, text=True, check=False)
        return done.returncode, (done.stdout + done.stderr).replace(cache, "CACHE")

    def shows_hint(self, **options):
        status, output = self.download(is_host_up=False, **options)
        assert status == 1
        assert "127.0.0.1" in output, "Git's own error is still there."
        return HINT in output


def read_settings(file, pattern):
    return subprocess.check_output(["git", "config", "--file", file, "--get-regexp", pattern], text=True)


@pytest.fixture
def laptop(tmp_path):
    return Laptop(tmp_path)


@pytest.mark.parametrize("object_format", ["sha1", "sha256"])
@pytest.mark.parametrize("is_cloned", [True, False])
def test_a_success_is_the_same_as_with_go_alone(laptop, object_format, is_cloned):
    (laptop.host.root / REPOSITORY).mkdir(parents=True)
    git(laptop.host.root / REPOSITORY, "init", "-q", "-b", "main", f"--object-format={object_format}")
    laptop.host.commit(REPOSITORY, FILES, "v2.0.0")
    if is_cloned:
        laptop.download(is_host_up=True)
    laptop.add_hints(LIB)
    laptop.host.commit(REPOSITORY, {"new.go": "package lib\n"}, "v2.1.0")
    alone = laptop.download(is_host_up=True, cache=laptop.home / "alone")
    if object_format == "sha256" and alone[0]:
        pytest.skip("this release of Go does not support SHA-256 repositories")
    assert '"v2.1.0"' in alone[1]
    assert laptop.download(is_host_up=True) == alone
    assert laptop.shows_hint()


@pytest.mark.parametrize("name", ["home", 'a [b]*"c" \\d;#é'])
def test_the_first_failure_has_the_hint_until_it_is_deleted(tmp_path, name):
    laptop = Laptop(tmp_path, name)
    laptop.add_hints(LIB)
    assert laptop.shows_hint()
    assert laptop.cache.clones() == [], "A stub is no evidence that the user has cloned anything."
    remove_hints(laptop.cache.directory)
    assert not laptop.shows_hint()
    laptop.add_hints(LIB)
    assert laptop.shows_hint()


def test_removal_leaves_the_cache_as_go_made_it(laptop):
    laptop.download(is_host_up=False)
    before = sorted(laptop.clones.rglob("*")), laptop.config().read_bytes()
    laptop.add_hints(LIB, "github.com/acme/never-cloned")
    assert has_hints(laptop.cache.directory)
    remove_hints(laptop.cache.directory)
    assert (sorted(laptop.clones.rglob("*")), laptop.config().read_bytes()) == before
    assert not has_hints(laptop.cache.directory)


def test_a_stub_that_go_has_come_to_stays(laptop):
    laptop.add_hints(LIB)
    laptop.config().parent.with_suffix(".lock").touch()
    remove_hints(laptop.cache.directory)
    assert not laptop.config().read_text().strip()
    assert not laptop.shows_hint()


@pytest.mark.parametrize("state", ["clone", "stub", "used stub"])
def test_an_upgrade_replaces_the_absolute_include(laptop, state):
    laptop.add_old_hint(state)
    CloneHints(laptop.data).upgrade(lambda cache: CacheWriter(cache, lambda: False, may_create=False))
    assert not (laptop.data / OLD_FILE_NAME).exists()
    assert str(laptop.home) not in laptop.config().read_text()
    assert laptop.shows_hint()


@pytest.mark.parametrize("state", ["clone", "used stub"])
def test_git_reads_the_same_settings_at_every_step_of_a_removal(laptop, monkeypatch, state):
    own = laptop.add_old_hint(state)
    read = partial(read_settings, laptop.config(), "^(core|remote)")
    expected = read()
    seen = []
    write = clone_hints.pwrite

    def write_in_halves(descriptor, offset, data):
        for start in sorted({len(data) // 2, 0}, reverse=True):
            write(descriptor, offset + start, data[start:])
            seen.append(read())

    monkeypatch.setattr(clone_hints, "pwrite", write_in_halves)
    remove_hints(laptop.cache.directory)
    assert set(seen) == {expected}
    assert laptop.config().read_text().split() == own.split()


def test_the_hint_is_readable_by_all_and_its_key_has_a_value(laptop):
    umask = os.umask(0o077)
    try:
        laptop.add_hints(LIB)
    finally:
        os.umask(umask)
    hint = laptop.clones / FILE_NAME
    assert hint.stat().st_mode & 0o777 == 0o644
    assert read_settings(hint, ".").endswith("...p2pmods true\n")


@pytest.mark.parametrize("content", [b"{", b"[]", b'{"caches": [1]}', b'{"caches": ["\\u0000", "relative"]}'])
def test_a_damaged_history_does_not_stop_an_upgrade(laptop, content):
    laptop.add_old_hint("stub")
    (laptop.data / "cache-history.json").write_bytes(content)
    laptop.hints = CloneHints(laptop.data)
    laptop.hints.upgrade(lambda cache: CacheWriter(cache, lambda: False, may_create=False))
    laptop.add_hints()
    assert str(laptop.home) not in laptop.config().read_text()


def test_a_clone_that_go_has_created_gets_the_hint_once(laptop):
    laptop.add_hints()
    assert not laptop.shows_hint()
    for _ in range(2):
        laptop.hints = CloneHints(laptop.data)
        laptop.add_hints()
    (config,) = laptop.cache.directory.glob("cache/vcs/*/config")
    assert config.read_text().count("[include]") == 1
    assert laptop.shows_hint()


@pytest.mark.skipif(shutil.which("ssh") is None, reason="OpenSSH")
def test_a_failure_over_ssh_has_the_hint(laptop):
    laptop.add_hints(LIB)
    for _state in ("a stub", "a clone"):
        assert laptop.shows_hint(scheme="ssh")


def test_the_hint_needs_nothing_outside_the_cache_and_moves_with_it(laptop):
    laptop.add_hints(LIB)
    shutil.rmtree(laptop.data)
    assert laptop.shows_hint(cache=laptop.cache.directory.rename(laptop.home / "mounted"))


@pytest.mark.parametrize(("is_in_home", "mode", "expected"), [(1, 0o775, 1), (0, 0o755, 1), (0, 0o775, 0)])
def test_a_cache_that_other_users_may_write_to_gets_no_stubs(laptop, monkeypatch, is_in_home, mode, expected):
    monkeypatch.setenv("HOME", str(laptop.home if is_in_home else laptop.data))
    laptop.cache.directory.chmod(mode)
    laptop.add_hints(LIB)
    assert laptop.clones.exists() == expected
    assert laptop.shows_hint() == expected
    laptop.add_hints(LIB)
    assert laptop.shows_hint()


def test_nothing_is_created_in_a_cache_that_is_being_deleted(laptop):
    with pytest.raises(CacheBeingCleaned):
        laptop.add_hints(LIB, is_cleaning=True)
    assert not any(laptop.cache.directory.iterdir())
    laptop.add_hints(LIB)
    shutil.rmtree(laptop.cache.directory / "cache")
    laptop.add_hints(LIB)
    assert not any(laptop.cache.directory.iterdir())
    laptop.cache.directory.rmdir()
    laptop.hints.forget_stubs()
    laptop.add_hints(LIB)
    assert not laptop.cache.exists()


def test_a_file_of_another_version_control_system_is_left_alone(laptop):
    checkout = laptop.cache.directory / "cache" / "vcs" / "abc"
    checkout.mkdir(parents=True)
    checkout.with_suffix(".info").write_text("vcs1.bzr:https://corp.example/lib")
    (checkout / "config").write_text("\tfetch = all\n")
    laptop.add_hints("corp.example/lib")
    assert (checkout / "config").read_text() == "\tfetch = all\n"
    assert len(list(checkout.parent.iterdir())) == 3
