"""Searches a working tree for mentioned owners. Everything here blocks, and indefinitely on a dead disk.

Git is not used, because an ignored `.envrc` counts too, and so does a directory that is no repository. A directory's
files are read again only after one of them has changed.
"""

from __future__ import annotations

import errno
import os
import re
import stat
import time
from collections import deque
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.base.system.files import open_for_reading, read_regular
from p2pmods.base.system.paths import true_path
from p2pmods.base.system.windows import is_junction
from p2pmods.builds.projects.git.location import is_working_tree, real_path
from p2pmods.builds.projects.git.repository import Repository
from p2pmods.builds.projects.mentions.file_text import (
    HEAD_SIZE,
    MAX_TEXT_SIZE,
    MAX_TOTAL_TEXT_SIZE,
    decode,
    included_files,
    is_binary,
    is_skipped,
    mentions_in,
    text_with_variable,
)
from p2pmods.builds.projects.mentions.owners import NOT_SEARCHED, Mentions
from p2pmods.builds.projects.mentions.values import VARIABLES

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from typing import BinaryIO

MAX_CACHED_DIRECTORIES: Final = 100_000  # Beyond this, the cache starts over.
_TIME_RESOLUTION: Final = 2 * 10**9  # nanoseconds; the coarsest modification times, those of FAT
_SKIPPED_DIRECTORY: Final = re.compile(r"\.git|node_modules|@v|.*@v[0-9].*")  # The last two are in a module cache.


class Budget(NamedTuple):
    """How many directory `entries` one search may visit, and how many bytes it may read."""

    entries: int
    size: int


FOR_COMMAND: Final = Budget(500, 2 << 20)  # A `go` command waits for this search.
FOR_POLL: Final = Budget(2000, 8 << 20)  # Reports and Go's module cache wait for this one.
FULL: Final = Budget(300_000, 1 << 30)


class _Listing(NamedTuple):
    """The `texts` with a variable in one directory, by file name. `digest` changes whenever one of its files does."""

    digest: int
    texts: tuple[tuple[str, str], ...]


_listings: dict[str, _Listing] = {}  # by directory; threads share it through single operations


class _NotSearched(Exception):
    """A file is too large."""


def tops_of(directories: Iterable[Path]) -> tuple[Path, ...]:
    """Return the trees whose files may apply in `directories`: their repositories, or else they themselves.

    A submodule's superproject takes its place.
    """
    tops = set(map(_top_of, directories))
    return tuple(sorted(top for top in tops if tops.isdisjoint(top.parents)))


def _top_of(directory: Path) -> Path:
    directory = true_path(directory)
    trees = [parent for parent in (directory, *directory.parents) if is_working_tree(parent)]
    superprojects = [tree for tree in trees[1:] if os.path.lexists(tree / ".gitmodules")]
    return [directory, *trees[:1], *superprojects][-1]


def search_trees(tops: Sequence[Path], budget: Budget, first: Path | None = None) -> Mentions:
    """Search from the top down. The directory `first` and its parents come before all others."""
    search = _Search(budget)
    home = Path(real_path(os.path.expanduser("~")))  # noqa: PTH111  # Path.home may raise.
    nearest = [] if first is None else [true_path(first), *true_path(first).parents]
    for top in tops:
        # A stray go.mod is no reason to read all of the user's files. But a CI job may use its clone as its home.
        if home.is_relative_to(real_path(top)) and not is_working_tree(top):
            search.results.append(NOT_SEARCHED)
        else:
            search.walk(top, [directory for directory in nearest if top in directory.parents])
    return Mentions.union(search.results)


class _Search:
    """One search, which uses up a budget. `results` has an item for each file with a variable, and for each gap."""

    def __init__(self, budget: Budget) -> None:
        self.results: list[Mentions] = []
        self._entries_left, self._size_left = budget
        self._text_left = MAX_TOTAL_TEXT_SIZE

    def walk(self, top: Path, first: Sequence[Path]) -> None:
        """A link to a directory is followed for the files directly in it, because it may lead anywhere."""
        starts = [*map(str, first), str(top)]
        waiting = deque((directory, False) for directory in starts)
        while waiting and self._entries_left >= 0:
            directory, is_link = waiting.popleft()
            entries = self._list(directory, is_start=directory in starts)
            if directory not in starts and _is_linked_worktree(directory, entries):
                continue
            prefix = f"{Path(directory).relative_to(top).as_posix()}/".removeprefix("./")
            files, children = self._sort(entries, prefix)
            for name, text in self._texts(directory, files):
                self._add(top, prefix + name, text)
            if not is_link:
                waiting.extend((child.path, _is_link(child)) for child in children if child.path not in starts)
        if self._entries_left < 0:
            self.results.append(NOT_SEARCHED)

    def _list(self, directory: str, *, is_start: bool) -> list[os.DirEntry[str]]:
        try:
            with os.scandir(directory) as listing:
                entries = list(islice(listing, self._entries_left + 1))
        except OSError as error:
            # The user's scripts cannot read such a directory either. It may be a container's volume.
            is_out_of_use = isinstance(error, PermissionError | FileNotFoundError) and not is_start
            if not is_out_of_use:
                self.results.append(NOT_SEARCHED)
            return []
        self._entries_left -= len(entries)
        return sorted(entries, key=lambda entry: entry.name)

    def _sort(
        self, entries: Iterable[os.DirEntry[str]], prefix: str
    ) -> tuple[dict[str, os.stat_result], list[os.DirEntry[str]]]:
        """Return the files to search by name, and the directories."""
        files, children = {}, []
        for entry in entries:
            if is_skipped(prefix + entry.name):
                continue
            try:
                status = entry.stat()
            except OSError as error:
                if not isinstance(error, FileNotFoundError) and not entry.is_symlink():
                    self.results.append(NOT_SEARCHED)
                continue
            if stat.S_ISDIR(status.st_mode) and not _SKIPPED_DIRECTORY.fullmatch(entry.name):
                children.append(entry)
            elif stat.S_ISREG(status.st_mode) and status.st_size:  # A file in /proc has no size, and may block.
                files[entry.name] = status
        return files, children

    def _texts(self, directory: str, files: dict[str, os.stat_result]) -> Sequence[tuple[str, str]]:
        stamps = [
            (name, item.st_ino, item.st_size, item.st_mtime_ns, item.st_ctime_ns) for name, item in files.items()
        ]
        digest = hash(tuple(stamps))
        if (cached := _listings.get(directory)) is not None and cached.digest == digest:
            return cached.texts
        now = time.time_ns()
        # A file that has just changed may change again without getting another time.
        may_cache = all(
            abs(now - max(item.st_mtime_ns, item.st_ctime_ns)) > _TIME_RESOLUTION for item in files.values()
        )
        texts = []
        size = 0
        for name in files:
            try:
                if text := self._read(Path(directory, name), files[name].st_size, self._text_left - size):
                    texts.append((name, text))
                    size += len(text)
            except FileNotFoundError:
                may_cache = False
            except (OSError, _NotSearched) as error:
                may_cache = False
                if not _is_another_users(error):
                    self.results.append(NOT_SEARCHED)
        if may_cache:
            if len(_listings) >= MAX_CACHED_DIRECTORIES:
                _listings.clear()
            _listings[directory] = _Listing(digest, tuple(texts))
        return texts

    def _read(self, path: Path, size: int, max_text_size: int) -> str:
        """Return the text of a file if it has a variable. Raises OSError or _NotSearched."""
        if self._size_left <= 0:
            raise _NotSearched
        with open_for_reading(path) as file:
            head = file.read(HEAD_SIZE)
            self._size_left -= len(head)
            if is_binary(head):
                return ""
            rest_size = max(size - len(head), 0)
            if rest_size > max(self._size_left, 0):
                raise _NotSearched
            self._size_left -= rest_size
            if size > MAX_TEXT_SIZE:
                if _has_variable(head, file, rest_size):
                    raise _NotSearched
                return ""
            text = text_with_variable(head + file.read(rest_size))
        if len(text) > max_text_size:
            raise _NotSearched
        return text

    def _add(self, top: Path, path: str, text: str) -> None:
        texts = [text]
        for name in included_files(path, text):
            with suppress(OSError):
                size = (top / name).stat().st_size
                if 0 < size <= min(MAX_TEXT_SIZE, self._text_left - sum(map(len, texts))):
                    texts.append(decode(read_regular(top / name, size)))
        self._text_left -= sum(map(len, texts))
        if self._text_left < 0:
            self.results.append(NOT_SEARCHED)
        else:
            self.results.append(mentions_in(path, text, "\n".join(texts[1:])))


def _is_link(entry: os.DirEntry[str]) -> bool:
    return entry.is_symlink() or is_junction(entry.path)


def _is_another_users(error: Exception) -> bool:
    """Return whether the user's scripts could not read a file either, such as one that a container has written.

    On macOS, EPERM means that only this process lacks the user's consent. On Windows, EACCES may mean a lock.
    """
    return os.name == "posix" and isinstance(error, OSError) and error.errno == errno.EACCES


def _has_variable(head: bytes, file: BinaryIO, size: int) -> bool:
    """Search `head`, and the next `size` bytes of a file that is too large to keep in memory."""
    chunk = head
    for _ in range(0, size, MAX_TEXT_SIZE):
        chunk = chunk[-HEAD_SIZE:] + file.read(MAX_TEXT_SIZE)
        if any(name.encode() in chunk for name in VARIABLES):
            return True
    return False


def _is_linked_worktree(directory: str, entries: Iterable[os.DirEntry[str]]) -> bool:
    """Some tools put dozens of worktrees inside the main one. Each is a project of its own."""
    if not any(entry.name == ".git" for entry in entries):
        return False
    tree = Repository.at(Path(directory))
    return tree.common_dir != tree.git_dir
