"""Makes the clones in Go's module cache include the hint of `p2pmods.config.state.git_hint_file`, and undoes that.

A repository that `go` has not cloned yet gets a *stub*: the clone's directory with only a configuration file. Git
reads that file even before the directory is a repository. `go` later runs `git init` there as it would in an empty
directory, so it still chooses the repository's hash algorithm. A cache that other users can write to gets no stubs,
because they could not run `git init` in this user's directory.

Git's lock on a configuration file is never taken, because a `git` command that meets it fails, and `go` with it.
Instead, the file is changed in place, and is valid after each step.
"""

from __future__ import annotations

import hashlib
import os
import re
import stat
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from p2pmods.base.errors import InvalidPath
from p2pmods.base.system.files import modified_at, open_file, pread, pwrite, read_regular, sync, unlink
from p2pmods.base.system.paths import true_path
from p2pmods.base.system.state_files import BrokenFile, read_json
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.git_hint_file import FILE_NAME, OLD_FILE_NAME, delete_git_hint, hint_content, is_git_hint

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.builds.projects.go_cache.cache_writer import CacheWriter
    from p2pmods.store.module_cache import ModuleCache

MAX_STUBS: Final = 1000  # in one cache
_MAX_CONFIG: Final = 64 << 10  # bytes
_LABEL_PREFIX: Final = "git3:"  # of the text that `go` names a Git clone after
# For these hosts, `go` derives the repository from the module path. For others, it fails before it starts Git.
_REPOSITORY: Final = re.compile(r"(?:github\.com|bitbucket\.org)/[^/]+/[^/]+")
_INCLUDE: Final = f"[include]\n\tpath = ../{FILE_NAME}\n".encode()
# Earlier releases wrote this, with absolute paths. A section to which someone has added a line is no longer ours.
_OLD_INCLUDE: Final = re.compile(rb'(?m)^\[includeIf "gitdir/i:.*"\]\n\tpath = ".*/git-hint"\n(?!\t)')
_ANY_INCLUDE: Final = re.compile(rb"%b|^%b(?!\t)" % (_OLD_INCLUDE.pattern, re.escape(_INCLUDE)))
_FINISHED: Final = b"\tfetch = "  # in the configuration once `go` has made its own changes


class CloneHints:
    """Adds the hint of the data directory `data` to Go's module caches. Not thread-safe.

    The methods block, and raise CacheBeingCleaned.
    """

    def __init__(self, data: Path) -> None:
        self._data = data
        self._is_upgraded = False
        self._listed_at: dict[Path, int] = {}  # the modification times at which all clones had the hint
        self._stubs: dict[Path, set[str]] = {}  # the repositories that have been dealt with, by the clones' directory
        self._worded: set[Path] = set()  # the hints that have been compared with this node's wording

    def forget_stubs(self) -> None:
        """Allow deleted stubs to be created again. Otherwise a cache that the user has emptied would fill again."""
        self._stubs = {}

    def upgrade(self, open_writer: Callable[[ModuleCache], CacheWriter]) -> None:
        """Replace the includes of earlier releases, in every cache that a node has known."""
        from p2pmods.store.module_cache import ModuleCache  # This is slow to load, and `off` does not need it.

        if self._is_upgraded:
            return
        for cache in recorded_caches(self._data):
            clones = _clones_of(cache)
            with suppress(OSError, InvalidPath):  # `off` and `uninstall` try again.
                if any(_OLD_INCLUDE.search(_read_config(config)) for config in _git_configs(clones)):
                    self._add_to_clones(clones, open_writer(ModuleCache(cache)))
        delete_git_hint(self._data / OLD_FILE_NAME)
        self._is_upgraded = True

    def add(self, cache: ModuleCache, writer: CacheWriter, paths: Iterable[str]) -> None:
        """Add the hint to all clones, and stubs for the module `paths`. Also raises OSError."""
        clones = _clones_of(cache.directory)
        if cache.exists() and not _may_be_shared(cache.directory):
            done = self._stubs.setdefault(clones, set())
            repositories = {found[0] for path in paths if (found := _REPOSITORY.match(path))}
            for repository in sorted(repositories - done)[: max(MAX_STUBS - len(done), 0)]:
                self._write_hint(clones / FILE_NAME, writer)
                _add_stub(clones, writer, repository)
                done.add(repository)
        if clones.is_dir():
            self._add_to_clones(clones, writer)

    def _add_to_clones(self, clones: Path, writer: CacheWriter) -> None:
        self._write_hint(clones / FILE_NAME, writer)
        # Listing the clones looks like a use of Git to the build watcher, so it must be rare.
        if (changed_at := modified_at(clones)) != self._listed_at.get(clones):
            results = [_add_to_clone(config, writer) for config in _git_configs(clones)]
            if all(results):
                self._listed_at[clones] = changed_at

    def _write_hint(self, file: Path, writer: CacheWriter) -> None:
        """Another wording is replaced only once, because it may be that of another node with the same cache."""
        content = hint_content()
        if file not in self._worded and file.exists() and read_regular(file, len(content) + 1) != content:
            writer.prepare_change(file.parent)
            delete_git_hint(file)
        writer.add_at(file, content, mode=0o644)  # It must never be less readable than a clone.
        self._worded.add(file)


def recorded_caches(data: Path) -> list[Path]:
    """Return the caches in the history of `data`, which a node saves before it adds a hint. Blocks."""

    def parse(saved: Any) -> list[Path]:
        return [Path(name) for name in saved["caches"] if b"\0" not in os.fsencode(name)]

    with suppress(BrokenFile):
        history = DeclaredFile.CACHE_HISTORY
        return read_json(data / history.file_name, history.limit, parse) or []
    return []


def has_hints(cache: Path) -> bool:
    """Return whether a module cache has anything that `remove_hints` could remove. Blocks."""
    clones = _clones_of(cache)
    if is_git_hint(clones / FILE_NAME) and os.access(clones, os.W_OK):
        return True
    configs = (config for config in _git_configs(clones) if os.access(config, os.W_OK))
    return any(_ANY_INCLUDE.search(_read_config(config)) for config in configs)


def remove_hints(cache: Path) -> None:
    """Remove the hint, the includes of all releases and the unused stubs from a module cache, as far as possible.

    `go` and Git may be using the cache meanwhile. Blocks.
    """
    clones = _clones_of(cache)
    delete_git_hint(clones / FILE_NAME)
    for config in _git_configs(clones):
        with suppress(OSError):
            content = _read_config(config)
            if not _ANY_INCLUDE.search(content):
                continue
            _erase(config, _ANY_INCLUDE)
            if not _ANY_INCLUDE.sub(b"", content).strip():
                _remove_stub(config.parent)


def _clones_of(cache: Path) -> Path:
    return cache / "cache" / "vcs"


def _git_configs(clones: Path) -> list[Path]:
    """Return the configuration file of each Git clone or stub. It may not exist yet."""
    configs = []
    with suppress(OSError):
        for label in clones.glob("*.info"):
            with suppress(OSError):
                is_git = read_regular(label, len(_LABEL_PREFIX)) == _LABEL_PREFIX.encode()
                if is_git and label.with_suffix("").exists():
                    configs.append(label.with_suffix("") / "config")
    return configs


def _read_config(config: Path) -> bytes:
    with suppress(OSError):
        return read_regular(config, _MAX_CONFIG)
    return b""


def _may_be_shared(directory: Path) -> bool:
    """Return whether another user may be running `go` with this cache. Raises OSError."""
    if sys.platform == "win32":
        return not _is_in_home(directory)
    status = directory.stat()
    is_open_to_others = bool(status.st_mode & (stat.S_IWGRP | stat.S_IWOTH))
    # Some systems give each user a group, which may write to all of that user's files.
    return status.st_uid != os.geteuid() or (is_open_to_others and not _is_in_home(directory))


def _is_in_home(directory: Path) -> bool:
    home = os.path.expanduser("~")  # noqa: PTH111  # Path.home may raise.
    return true_path(directory).is_relative_to(true_path(home))


def _add_stub(clones: Path, writer: CacheWriter, repository: str) -> None:
    """The label comes last, because `go` deletes a directory that has none."""
    label = f"{_LABEL_PREFIX}https://{repository}".encode()
    directory = clones / hashlib.sha256(label).hexdigest()
    is_known_to_go = any(directory.with_suffix(suffix).exists() for suffix in (".info", ".lock"))
    if not (directory.exists() and is_known_to_go):
        writer.add_at(directory / "config", _INCLUDE)
        writer.add_at(directory.with_suffix(".info"), label)


def _remove_stub(directory: Path) -> None:
    """Remove a stub, unless `go` has ever come to it and so created its lock file. Raises OSError.

    A `go` command that comes now waits for the lock, finds no label, and creates the directory again.
    """
    lock = directory.with_suffix(".lock")
    with open(lock, "xb", opener=lambda name, flags: open_file(name, flags, 0o666)) as file:
        if sys.platform == "win32":
            import msvcrt

            msvcrt.locking(file.fileno(), msvcrt.LK_NBLCK, 1)
        else:
            import fcntl

            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        try:
            unlink(directory.with_suffix(".info"))
            unlink(directory / "config")
            directory.rmdir()
        finally:
            unlink(lock)


def _add_to_clone(config: Path, writer: CacheWriter) -> bool:
    """Append the include, in place of an old one. Return False if that should be tried again."""
    content = _read_config(config)
    has_old_include = _OLD_INCLUDE.search(content) is not None
    lacks_include = _INCLUDE not in content and len(content) < _MAX_CONFIG
    if not (has_old_include or lacks_include):
        return True
    if not (has_old_include or _FINISHED in content):
        return False
    try:
        writer.prepare_change(config.parent)
        if lacks_include:
            _append(config, b"\n" + _INCLUDE)
        _erase(config, _OLD_INCLUDE)
    except PermissionError:  # It is another user's clone.
        return True
    except OSError:
        return False
    return _FINISHED in content or not config.parent.with_suffix(".lock").exists()  # `git init` may undo the change.


def _append(file: Path, content: bytes) -> None:
    """Append all of `content` or nothing, because Git cannot parse a part of it. Raises OSError."""
    with open(file, "r+b", buffering=0, opener=open_file) as stream:  # Path.open has no opener.
        size = stream.seek(0, os.SEEK_END)
        if stream.write(content) != len(content):
            stream.truncate(size)
            raise OSError("the disk is full")
        sync(stream.fileno(), is_replaceable=True)


def _erase(config: Path, includes: re.Pattern[bytes]) -> None:
    """Overwrite `includes` with spaces. Raises OSError.

    Git may read the file during any write, so a line first becomes a comment through a single byte. The rest of the
    file keeps its place, because Git changes a file by copying it with the offsets that it has found earlier.
    """
    with open(config, "r+b", buffering=0, opener=open_file) as stream:
        descriptor = stream.fileno()
        content = pread(descriptor, 0, _MAX_CONFIG)
        for found in includes.finditer(content):
            header, setting = found[0].splitlines()
            for start, line in ((found.start() + len(header) + 1, setting), (found.start(), header)):
                pwrite(descriptor, start, b"#")
                pwrite(descriptor, start + 1, b" " * (len(line) - 1))
                pwrite(descriptor, start, b" ")
        if _FINISHED in content and len(content) < _MAX_CONFIG:  # Blank lines must not pile up at the end.
            stream.truncate(min(len(pread(descriptor, 0, _MAX_CONFIG).rstrip()) + 1, len(content)))
