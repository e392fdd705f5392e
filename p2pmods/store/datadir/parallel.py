"""The directories of parallel nodes, in DATA/parallel.

Only one node can have a data directory open. A temporary node has the settings and the lifetime of the command that
started it, so another command must not depend on it. That command starts a *parallel node* in a directory of its own,
which begins as a snapshot of the *original* directory:

| Part | In the parallel directory |
| --- | --- |
| The index, the settings, the privacy records and the teams' documents | A copy |
| Pinned files and their witnesses | Hard links |
| Module files, manifests and checksum records | Only the new ones. The others are read from the original. |
| The node's key, ports and logs | Its own |

A parallel node never changes the original. It locks the file beside its directory, and the system releases that lock
however the node ends. The node that has the original open then merges the directory, and deletes it.
`store/merging.py` says which of two conflicting changes wins.
"""

from __future__ import annotations

import os
import re
import secrets
import shutil
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.config.state.declared_files import DeclaredFile, known_names
from p2pmods.store.datadir import fs

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    import filelock

_NAME: Final = re.compile(r"[0-9]{1,12}-[0-9a-f]{16}")  # It starts with the Unix time of the snapshot.
_COPIED_DIRECTORIES: Final = (DeclaredFile.SUMDB, DeclaredFile.ROSTER, DeclaredFile.MEMBERS)
_LINKED_DIRECTORIES: Final = (DeclaredFile.PINNED, DeclaredFile.WITNESSES)
_UNCOPIED_FILES: Final = re.compile(
    r"\.(?!gitignore).*|identity\.key|peer\.port|(node|lock|audit|service|compiled|index\.sqlite).*"
)
_INDEX_TIMEOUT: Final = 5.0  # seconds for which a locked index is waited for
_PROBE_TIMEOUT: Final = 0.01  # seconds; another process may be probing the same lock


@contextmanager
def parallel_directory(original: Path) -> Iterator[Path]:
    """Yield a new snapshot of `original`, which counts as finished after the block. Raises StoreError."""
    with ExitStack() as stack, fs.as_store_error("create a directory in", original):
        try:
            directory = _create(original, original, stack)
        except OSError as error:
            if not fs.is_unwritable_error(error):
                raise
            fallback = fs.fallback_directory(original)
            fallback.mkdir(mode=0o700, exist_ok=True)
            if not fs.is_private_directory(fallback):
                raise
            directory = _create(fallback, original, stack)
        lock = stack.pop_all()
    with lock:
        yield directory


def _create(root: Path, original: Path, stack: ExitStack) -> Path:
    """Create a snapshot below `root`, and add its lock to `stack`. Raises OSError."""
    directory = root / DeclaredFile.PARALLEL.file_name / f"{int(time.time())}-{secrets.token_hex(8)}"
    directory.parent.mkdir(mode=0o700, exist_ok=True)
    try:
        with ExitStack() as attempt:
            attempt.enter_context(_lock_of(directory))  # It comes first, or the directory would count as finished.
            directory.mkdir(mode=0o700)
            # The index comes before the privacy records, so that those cover each of its files.
            _copy_index(original, directory)
            _copy_state(original, directory)
            stack.push(attempt.pop_all())
    except BaseException:
        remove_parallel(directory)
        raise
    return directory


def _copy_index(original: Path, directory: Path) -> None:
    """Copy the index as of one moment. If that fails, the store rebuilds it from the original's files and log."""
    import sqlite3

    source, target = (parent / DeclaredFile.INDEX.file_name for parent in (original, directory))
    deadline = time.monotonic() + _INDEX_TIMEOUT

    def check_deadline(status: int, _remaining: int, _total: int) -> None:
        if status != sqlite3.SQLITE_DONE and time.monotonic() > deadline:
            raise sqlite3.OperationalError("the index is locked")

    os.close(fs.create(target))
    try:
        with (
            closing(sqlite3.connect(f"{source.absolute().as_uri()}?mode=ro", uri=True)) as reader,
            closing(sqlite3.connect(target)) as writer,
        ):
            writer.execute("PRAGMA synchronous = OFF")
            reader.backup(writer, progress=check_deadline)
    except sqlite3.Error:
        fs.remove(target)


def _copy_state(original: Path, directory: Path) -> None:
    """A new kind of state file is copied by default, because it may guard privacy. Raises OSError."""
    is_known = known_names().fullmatch
    for path in original.iterdir():
        if is_known(path.name) and not _UNCOPIED_FILES.fullmatch(path.name) and path.is_file():
            _copy(path, directory / path.name)
    for declared in _COPIED_DIRECTORIES:
        add_missing_files(original / declared.top_name, directory / declared.top_name, _copy)
    for declared in _LINKED_DIRECTORIES:
        add_missing_files(original / declared.top_name, directory / declared.top_name)


def _copy(source: Path, target: Path) -> None:
    with suppress(FileNotFoundError), fs.stream_regular(source) as reader, open(fs.create(target), "wb") as writer:  # noqa: PTH123
        shutil.copyfileobj(reader, writer)


def _link_or_copy(source: Path, target: Path) -> None:
    try:
        os.link(source, target)
    except OSError:
        _copy(source, target)


def add_missing_files(source: Path, target: Path, add: Callable[[Path, Path], None] = _link_or_copy) -> None:
    """Give the tree `target` the files of the tree `source` that it lacks. Raises OSError."""
    for parent, _, names in os.walk(source):
        destination = target / Path(parent).relative_to(source)
        destination.mkdir(mode=0o700, exist_ok=True)
        for name in names:
            if not os.path.lexists(destination / name):
                add(Path(parent, name), destination / name)


def parallel_directories(original: Path) -> list[Path]:
    """Return the directories of the running and the finished parallel nodes, oldest first."""
    fallback = fs.fallback_directory(original)
    found: list[Path] = []
    for root in (original, fallback) if fs.is_private_directory(fallback) else (original,):
        with suppress(OSError):
            found += (root / DeclaredFile.PARALLEL.file_name).iterdir()
    return sorted((path for path in found if _NAME.fullmatch(path.name)), key=created_at)


def created_at(directory: Path) -> int:
    """Return the Unix time of a parallel directory's snapshot, rounded down."""
    return int(directory.name.partition("-")[0])


def sumdb_key_file(directory: Path) -> Path:
    """Return the file in which a parallel node leaves the verifier key of its checksum database for the merge."""
    return directory / DeclaredFile.SUMDB.file_name / ".key"


def is_finished(directory: Path) -> bool:
    """Return whether the directory's node is known to have ended, and the directory still exists."""
    with suppress(OSError), _lock_of(directory).acquire(timeout=_PROBE_TIMEOUT, poll_interval=_PROBE_TIMEOUT / 4):
        if os.path.lexists(directory):
            return True
        fs.remove(_lock_file(directory))  # This probe has created it again.
    return False


def remove_parallel(directory: Path) -> None:
    """The store goes first, so that an interruption never leaves it without its privacy records."""
    if not fs.remove(directory):  # It is not a file or a link.
        fs.remove_tree(directory / DeclaredFile.MODULES.file_name)
        fs.remove_tree(directory)
    fs.remove(_lock_file(directory))


def _lock_of(directory: Path) -> filelock.BaseFileLock:
    import filelock

    return filelock.FileLock(_lock_file(directory), mode=0o600, thread_local=False)


def _lock_file(directory: Path) -> Path:
    return directory.with_suffix(".lock")
