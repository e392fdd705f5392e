"""go's build cache, as cmd/go/internal/cache keeps it. All of this blocks.

`XX/ACTION-a` is one line that names `YY/OUTPUT-d`, whose name is its SHA-256. The line ends with the time at which go
wrote it, which go heeds for results of tests only. Ours have the time 0: so the cache itself tells what was compiled
here from what was taken, whatever happens to it or to the node's own files.
"""

from __future__ import annotations

import base64
import errno
import hashlib
import os
import re
import shutil
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.errors import MalformedData
from p2pmods.files import remote_kind, write_whole
from p2pmods.store import fs

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.protocol.compiled import Compiled

_LINE: Final = re.compile(rb"v1 ([0-9a-f]{64}) ([0-9a-f]{64}) +([0-9]+) +([0-9]+)\n")
_LINE_SIZE: Final = 175
# cmd/internal/buildid.ReadFile. The two halves of the id begin the action's hash, and that of the content.
_HEAD: Final = re.compile(rb'!<arch>\n__\.PKGDEF[^\n]*\ngo object [^\n]*\nbuild id "(([\w-]{20})/([\w-]{20}))"\n')
_HEAD_SIZE: Final = 1024
_HALF: Final = 15  # bytes of a hash in a build id


@dataclass(frozen=True, slots=True)
class Entry:
    action: bytes
    output: bytes
    size: int
    is_taken: bool


@dataclass(frozen=True, slots=True)
class GoCache:
    directory: Path

    def entry(self, action: bytes) -> Entry | None:
        """None where go would find nothing."""
        with suppress(OSError):
            with fs.stream_regular(self._path(action, "a")) as file:
                line = file.read(_LINE_SIZE + 1)
            found = _LINE.fullmatch(line) if len(line) == _LINE_SIZE else None
            if found and found[1].decode() == action.hex():
                entry = Entry(action, bytes.fromhex(found[2].decode()), int(found[3]), int(found[4]) == 0)
                return entry if self._path(entry.output, "d").stat().st_size == entry.size else None
        return None

    def knows(self, action: bytes) -> bool:
        return self.entry(action) is not None

    def has(self, compiled: Compiled, *, is_taken: bool) -> bool:
        return self.entry(compiled.action) == Entry(compiled.action, compiled.output, compiled.size, is_taken)

    def find(self, build_id: str, export: str) -> Entry | None:
        """The entry of what `go list` calls so."""
        with suppress(OSError, ValueError):
            begins = base64.urlsafe_b64decode(build_id.partition("/")[0]).hex()
            for name in os.listdir(self.directory / begins[:2]):  # noqa: PTH208 - of thousands only one is wanted
                if name.startswith(begins) and name.endswith("-a"):
                    entry = self.entry(bytes.fromhex(name[:-2]))
                    if entry is not None and export.endswith(f"{entry.output.hex()}-d"):
                        return entry
        return None

    def read(self, compiled: Compiled) -> bytes:
        """Raises OSError."""
        with fs.stream_regular(self._path(compiled.output, "d")) as file:
            return file.read(compiled.size)

    def why_not(self) -> str | None:
        """Why nothing is written into it. Only go makes its directories."""
        if not all((self.directory / name).exists() for name in ("README", "00", "ff")):
            return "it is not laid out as this version of p2pmods knows it"
        if not os.access(self.directory / "00", os.W_OK):
            return "it cannot be written"
        kind = remote_kind(self.directory)
        return kind and f"it is on a network file system ({kind})"

    def put(self, compiled: Compiled, content: bytes, *, free: int) -> None:
        """Raises MalformedData; OSError, also rather than leave less than `free` bytes on the disk."""
        check_archive(compiled, content)
        if shutil.disk_usage(self.directory).free - len(content) < free:
            raise OSError(errno.ENOSPC, "its disk is nearly full")
        if not self.knows(compiled.action):  # else go was quicker
            line = f"v1 {compiled.action.hex()} {compiled.output.hex()} {compiled.size:20} {0:20}\n"
            write_whole(self._path(compiled.output, "d"), content, is_synced=False)
            write_whole(self._path(compiled.action, "a"), line.encode(), is_synced=False)

    def forget(self, compiled: Compiled, *, keep_content: bool = False) -> None:
        """If it is there as taken, have go compile it the next time."""
        if self.has(compiled, is_taken=True):
            fs.remove(self._path(compiled.action, "a"))
            if not keep_content:
                fs.remove(self._path(compiled.output, "d"))

    def _path(self, name: bytes, kind: str) -> Path:
        return self.directory / name[:1].hex() / f"{name.hex()}-{kind}"


def check_archive(compiled: Compiled, content: bytes) -> None:
    """Raises MalformedData unless `content` has that hash, and a true build id of that action.

    go believes the id, and the actions of all packages above go by it. With that of the honest content, what this
    machine compiles on top of a forged one would pass for honest, under this machine's signature.
    """
    if len(content) != compiled.size or hashlib.sha256(content).digest() != compiled.output:
        raise MalformedData(compiled.package, "has another hash than was signed")
    head = _HEAD.match(content[:_HEAD_SIZE])
    if head is None or head[2] != _half(compiled.action):
        raise MalformedData(compiled.package, "is no result of the action that was signed")
    # cmd/internal/buildid.FindAndHash: the id counts as zeros. It stands in the export data, and in the object.
    second = content.find(head[1], head.end())
    running, view, at = hashlib.sha256(), memoryview(content), 0
    for start in (head.start(1), second)[: 1 + (second > 0)]:
        running.update(view[at:start])
        running.update(bytes(len(head[1])))
        at = start + len(head[1])
    running.update(view[at:])
    if head[3] != _half(running.digest()):
        raise MalformedData(compiled.package, "has the build id of another content")


def _half(digest: bytes) -> bytes:
    return base64.urlsafe_b64encode(digest[:_HALF])
