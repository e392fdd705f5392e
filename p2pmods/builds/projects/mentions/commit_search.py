"""Searches the commits of a repository for mentioned owners.

A repository's commits have most files in common. So only one of them, the *base*, is searched in full. For any other,
only the files that differ from the base are read, and each of those only once.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from p2pmods.base.errors import UserError
from p2pmods.builds.projects.mentions.file_text import (
    MAX_TEXT_SIZE,
    MAX_TOTAL_TEXT_SIZE,
    decode,
    included_files,
    is_skipped,
    mentions_in,
    text_with_variable,
)
from p2pmods.builds.projects.mentions.owners import NOT_SEARCHED, Mentions
from p2pmods.builds.projects.mentions.values import VARIABLES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from p2pmods.builds.projects.git.commits import CommitReader

MAX_SEARCHED_SIZE: Final = 1 << 30  # Bytes that one call reads. The next call continues with the rest.
MAX_BLOB_SIZE: Final = 256 << 20  # Git needs that much memory to search it.
MAX_CLEAN_BLOBS: Final = 50_000  # that are remembered, in addition to those of the base
MAX_COMMITS: Final = 1000  # whose results are remembered
MAX_BASE_ATTEMPTS: Final = 3  # in one call; a tree may be too large to list
_BATCH_SIZE: Final = 8 << 20  # bytes that one `git` command returns
_MAX_BATCH_BLOBS: Final = 10_000


class _Base(NamedTuple):
    """A `commit`, and the blobs of those of its `files` that have a variable or have not been searched."""

    commit: str
    files: Mapping[str, str]


class CommitSearch:
    """Searches one repository, and remembers the results. Only one call may run at a time."""

    def __init__(self) -> None:
        self._base: _Base | None = None
        self._texts: dict[str, str] = {}  # of the blobs that have a variable
        self._clean: set[str] = set()  # the blobs that have none
        self._results: dict[str, Mentions] = {}  # the complete ones, by commit
        self._size_left = 0

    async def search(self, reader: CommitReader, commits: Iterable[str]) -> dict[str, Mentions]:
        """Return the result for each commit. What Git cannot read without fetching makes it incomplete."""
        self._size_left = MAX_SEARCHED_SIZE
        self._forget_beyond_limits()
        results = {commit: self._results.get(commit, NOT_SEARCHED) for commit in commits}
        new = [commit for commit in results if commit not in self._results]
        changes = await self._changes_from_base(reader, new)
        if not changes or self._base is None:
            return results
        base_files = self._base.files
        changed = (blob for files in changes.values() for blob in files.values() if blob)
        await self._read_blobs(reader, [*base_files.values(), *changed])
        self._keep_base_small()
        find_mentions = cache(mentions_in)
        shared = {result: result for result in self._results.values()}  # Equal results need only one copy.
        for commit, files in changes.items():
            result = await self._result_of(reader, commit, {**self._base.files, **files}, find_mentions)
            results[commit] = shared.setdefault(result, result)
            if result.is_complete:
                self._results[commit] = results[commit]
        return results

    def _forget_beyond_limits(self) -> None:
        if len(self._results) > MAX_COMMITS:
            self._results = {}
        if len(self._clean) > MAX_CLEAN_BLOBS or sum(map(len, self._texts.values())) > MAX_TOTAL_TEXT_SIZE:
            self._base, self._texts, self._clean = None, {}, set()

    async def _changes_from_base(self, reader: CommitReader, commits: Sequence[str]) -> dict[str, dict[str, str]]:
        """Return the files in which each readable commit differs from the base. Choose a base if there is none."""
        changes = {}
        for commit in commits if self._base is not None else ():
            with suppress(UserError):
                changes[commit] = await self._changes(reader, commit)
        if changes or not commits:
            return changes
        for commit in commits[:MAX_BASE_ATTEMPTS]:  # Git may also have deleted an earlier base.
            with suppress(UserError):
                files = await reader.changed_files(None, commit)
                self._base = _Base(commit, {path: blob for path, blob in files.items() if not is_skipped(path)})
                await self._read_base(reader)
                others = [other for other in commits if other != commit]
                return await self._changes_from_base(reader, [commit, *others])
        return {}

    async def _changes(self, reader: CommitReader, commit: str) -> dict[str, str]:
        assert self._base is not None
        if commit == self._base.commit:
            return {}
        files = await reader.changed_files(self._base.commit, commit)
        return {path: blob for path, blob in files.items() if not is_skipped(path)}

    async def _read_base(self, reader: CommitReader) -> None:
        """Read a new base. Its clean blobs need no memory, because no other commit lists them as changed."""
        assert self._base is not None
        earlier = self._clean.copy()
        await self._read_blobs(reader, self._base.files.values())
        self._keep_base_small()
        self._clean = earlier

    def _keep_base_small(self) -> None:
        assert self._base is not None
        files = {path: blob for path, blob in self._base.files.items() if blob and blob not in self._clean}
        self._base = self._base._replace(files=files)

    async def _read_blobs(self, reader: CommitReader, blobs: Iterable[str]) -> None:
        """Put the new `blobs` into `_texts` or `_clean`. Those that cannot be searched end up in neither."""
        unknown = [
            blob for blob in dict.fromkeys(blobs) if blob and blob not in self._clean and blob not in self._texts
        ]
        sizes: dict[str, int] = {}
        with suppress(UserError):
            sizes = await reader.blob_sizes(unknown) if unknown else {}
        for batch in _batches({blob: size for blob, size in sizes.items() if size <= MAX_TEXT_SIZE}):
            if self._spend(sum(sizes[blob] for blob in batch)):
                with suppress(UserError):
                    await trio.to_thread.run_sync(self._add, await reader.objects(batch))
        for blob, size in sizes.items():
            if MAX_TEXT_SIZE < size <= MAX_BLOB_SIZE and self._spend(size):
                with suppress(UserError):
                    if not await reader.text_contains(blob, VARIABLES):
                        self._clean.add(blob)

    def _spend(self, size: int) -> bool:
        if size > self._size_left:
            return False
        self._size_left -= size
        return True

    def _add(self, contents: Mapping[str, bytes]) -> None:
        room = MAX_TOTAL_TEXT_SIZE - sum(map(len, self._texts.values()))
        for blob, content in contents.items():
            if not (text := text_with_variable(content)):
                self._clean.add(blob)
            elif len(text) <= room:
                self._texts[blob] = text
                room -= len(text)

    async def _result_of(
        self, reader: CommitReader, commit: str, files: Mapping[str, str], find_mentions: Callable[..., Mentions]
    ) -> Mentions:
        texts = {path: self._texts[blob] for path, blob in files.items() if blob in self._texts}
        is_complete = all(not blob or blob in self._texts or blob in self._clean for blob in files.values())
        includes = await trio.to_thread.run_sync(lambda: {path: included_files(path, texts[path]) for path in texts})
        names = {f"{commit}:{name}" for names in includes.values() for name in names if not name.startswith("..")}
        included: dict[str, bytes] = {}
        try:
            included = await reader.objects(sorted(names)) if names else {}
        except UserError:
            is_complete = False

        def combine() -> Mentions:
            results = [Mentions(is_complete=is_complete)]
            room = MAX_TOTAL_TEXT_SIZE
            for path, text in texts.items():
                others = [decode(included.get(f"{commit}:{name}", b"")) for name in includes[path]]
                included_text = "\n".join(filter(None, others))
                room -= len(text) + len(included_text)
                if room < 0:
                    return Mentions.union([*results, NOT_SEARCHED])
                results.append(find_mentions(path, text, included_text))
            return Mentions.union(results)

        return await trio.to_thread.run_sync(combine)


def _batches(sizes: Mapping[str, int]) -> Iterator[list[str]]:
    batch: list[str] = []
    total = 0
    for blob, size in sizes.items():
        if total + size > _BATCH_SIZE or len(batch) == _MAX_BATCH_BLOBS:
            yield batch
            batch, total = [], 0
        batch.append(blob)
        total += size
    if batch:
        yield batch
