"""What commands can know of a store, whether a node runs on it or not."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import trio

from p2pmods.control.reports import status_report
from p2pmods.errors import StoreError
from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Sequence

    from p2pmods.fetch.local_files import HeldVersions
    from p2pmods.store.store import Store
    from p2pmods.store.types import Amount, StoredFile


class StoreState:
    """`is_public` tells which paths the checksum database may be asked about, `limit` the disk limit in bytes.

    Until `is_scanned`, what depends on the module cache is not counted. `about` is added to the status.
    """

    def __init__(
        self,
        store: Store,
        holdings: HeldVersions,
        *,
        is_public: Callable[[str], bool],
        has_database: bool,
        in_module_cache: Callable[[], Amount | None],
        is_scanned: Callable[[], bool],
        limit: Callable[[], int | None],
        about: Callable[[], dict[str, Any]],
    ) -> None:
        self.store = store
        self.holdings = holdings
        self.is_public = is_public
        self._has_database = has_database
        self._count_cached = in_module_cache
        self._about = about
        self.is_scanned = is_scanned
        self._limit = limit
        self.held_back: Callable[[ModuleVersion], Awaitable[dict[str, Any] | None]] = _not_held_back
        self._counted: tuple[int | None] | None = None  # the result of `count_held`, for the next `status`

    async def count_held(self) -> None:
        """Count in a thread, so that a `status` right after this does not block, however much is held."""
        self._counted = await trio.to_thread.run_sync(self._count)

    def _count(self) -> tuple[int | None]:
        self.store.count_held()
        return (self._count_unproven(),)

    def status(self) -> dict[str, Any]:
        """`status --json`."""
        held, cached = self.store.statistics(), self._in_module_cache()  # These also refresh the zip counts.
        report = status_report(held, self.unproven(), self._limit(), cached, self.store.zip_counts())
        return report | self._about()

    def frozen(self) -> str | None:
        """The name of the checksum database, if a running node has frozen it."""
        return None

    def _in_module_cache(self) -> Amount | None:
        """What is served from the module cache; None until it was scanned."""
        try:
            return self._count_cached() if self.is_scanned() else None
        except StoreError:
            return None

    def unproven(self) -> int | None:
        """Number of public files without a proof; None while that is not known."""
        counted, self._counted = self._counted, None
        return self._count_unproven() if counted is None else counted[0]

    def _count_unproven(self) -> int | None:
        if not self.is_scanned():
            return None
        try:
            counts = self.store.unproven_by_path()
            return sum(count for path, count in counts.items() if not self._has_database or self.is_public(path))
        except StoreError:
            return None


async def _not_held_back(module: ModuleVersion) -> None:
    """Stands in for `Cooldown.report` until there is one."""


def verify_files(store: Store, modules: Sequence[ModuleVersion] | None) -> Iterator[tuple[int, list[dict[str, str]]]]:
    """Read every file in the store of these module versions (None: of all), one part at a time.

    Blocks for each part, and yields the number of files read and the damaged ones. Raises StoreError.
    """
    for page in store.pages() if modules is None else _held_of(store, modules):
        for files in _parts(page, store.limits.verified_bytes):
            bad = store.find_damaged(files)
            yield (
                len(files),
                [{"module": str(key.module), "file": key.kind.value, "reason": bad[key]} for key in bad],
            )


def _held_of(store: Store, modules: Sequence[ModuleVersion]) -> Iterator[list[StoredFile]]:
    for module in modules:
        found = [held for kind in FileKind for held in store.held(FileKey(module, kind))]
        yield [held for held in found if not held.in_module_cache]


def _parts(files: list[StoredFile], most: int) -> Iterator[list[StoredFile]]:
    """Split `files`, in order, into lists of up to `most` bytes, or of one file that is larger."""
    part: list[StoredFile] = []
    size = 0
    for file in files:
        if part and size + file.size > most:
            yield part
            part, size = [], 0
        part.append(file)
        size += file.size
    if part:
        yield part
