"""Temporary directories in which the `go` command runs. Requests for one module path share one for a short time."""

from __future__ import annotations

import tempfile
import weakref
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.sources.upstream.errors import UpstreamUnavailable
from p2pmods.store.datadir.fs import remove_tree

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from p2pmods.sources.upstream.net.web_routes import WebRoute
    from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment

_PREFIX: Final = "vcs-"
EXCESS_IDLE_TIMEOUT: Final = 10.0  # seconds


@dataclass(slots=True, eq=False)
class Checkout:
    """The temporary directory for one module path.

    `is_tainted` means that it must not be reused, because a run was killed in it or downloaded content that must not
    be served. For `owner`, see `Checkouts.use`.
    """

    path: str
    directory: Path
    owner: int = 0
    users: int = 0
    idle_since: float = 0.0
    is_tainted: bool = False
    is_unconfirmed: bool = False  # see `Event.UNCONFIRMED`
    web_route: WebRoute | None = None  # of the latest run in the node's own environment
    confirmed_tags: set[tuple[str, str]] = field(default_factory=set)  # see `check_clone`
    lock: trio.Lock = field(default_factory=trio.Lock)

    @property
    def work_dir(self) -> Path:
        """The working directory for the `go` command. It is empty, so that no project's go.mod is found."""
        return self.directory / "empty"

    @property
    def downloads(self) -> Path:
        return self.directory / "mod" / "cache" / "download"

    @property
    def clones(self) -> Path:
        """Where `go` looks for its clones. This is usually a link; see `clones.py`."""
        return self.directory / "mod" / "cache" / "vcs"

    def clear(self) -> None:
        """Remove everything that `go` has downloaded, except the lasting clones. Blocks."""
        remove_tree(self.directory / "mod")


class Checkouts:
    """A cache of checkouts, since the `.mod` and the zip of a version are often requested soon after its `.info`.

    It keeps the `max_idle` most recently used checkouts for `idle_timeout` seconds. The others get only
    EXCESS_IDLE_TIMEOUT, in which a command that works on many modules at once requests their remaining files. Only
    `expire` deletes them, so that no request has to wait for that.
    """

    def __init__(self, parent: Path, *, idle_timeout: float, max_idle: int) -> None:
        """`parent` must not be shared, because the first use deletes whatever an earlier process left there."""
        self._parent = parent
        self._idle_timeout = idle_timeout
        self._max_idle = max_idle
        self._checkouts: dict[tuple[str, int], Checkout] = {}  # keyed by module path and owner
        self._tainted: list[Checkout] = []
        self._memos: dict[weakref.ref[ClientEnvironment], Path] = {}
        self._sweep_lock = trio.Lock()
        self._swept = False
        self._released = trio.Event()

    @asynccontextmanager
    async def use(self, path: str, owner: int = 0) -> AsyncIterator[Checkout]:
        """Lock and yield the checkout for module `path`. Raises UpstreamUnavailable.

        `owner` is the number of the ClientEnvironment in which its programs run, or 0 for the node's own. With
        different credentials, the same path may lead to a different repository.
        """
        await self._sweep()
        checkout = await self._acquire(path, owner)
        try:
            yield checkout
        finally:
            checkout.lock.release()
            self._drop_user(checkout)

    @contextmanager
    def keep(self, checkout: Checkout) -> Iterator[None]:
        """Keep a checkout from expiring during the block, without locking it."""
        checkout.users += 1
        try:
            yield
        finally:
            self._drop_user(checkout)

    @asynccontextmanager
    async def use_once(self, path: str) -> AsyncIterator[Checkout]:
        """Yield a new checkout that nobody else uses. Raises UpstreamUnavailable."""
        await self._sweep()
        checkout = Checkout(path, self._make_directory())
        try:
            yield checkout
        finally:
            await self._remove([checkout])

    def retire(self, path: str, owner: int) -> None:
        """Give later requests for module `path` a new checkout, which has none of the earlier downloads."""
        checkout = self._checkouts.get((path, owner))
        if checkout is not None and not checkout.is_tainted:
            checkout.is_tainted = True
            if not checkout.users:
                self._tainted.append(checkout)

    def memo(self, checkout: Checkout, client_env: ClientEnvironment | None) -> Path:
        """Return where Git's answers are kept: for the client's command if it is known, or else for one run."""
        if client_env is None or not client_env.is_one_command:
            remove_tree(checkout.directory / "memo")
            return checkout.directory / "memo"
        return self._memos.setdefault(weakref.ref(client_env), self._parent / f"{_PREFIX}memo-{client_env.number}")

    async def _acquire(self, path: str, owner: int) -> Checkout:
        while True:
            checkout = self._checkouts.get((path, owner))
            if checkout is not None and not checkout.users and self._is_outdated(checkout):
                checkout.is_tainted = True
                self._tainted.append(checkout)
            if checkout is None or checkout.is_tainted:
                checkout = self._checkouts[path, owner] = Checkout(path, self._make_directory(), owner)
            checkout.users += 1
            try:
                await checkout.lock.acquire()
            except BaseException:
                self._drop_user(checkout)
                raise
            if not checkout.is_tainted:
                return checkout
            checkout.lock.release()
            self._drop_user(checkout)

    def _is_outdated(self, checkout: Checkout) -> bool:
        return trio.current_time() >= checkout.idle_since + self._idle_timeout

    def _drop_user(self, checkout: Checkout) -> None:
        checkout.users -= 1
        checkout.idle_since = trio.current_time()
        self._released.set()
        if checkout.is_tainted and not checkout.users:
            self._tainted.append(checkout)

    def _make_directory(self) -> Path:
        try:
            return make_directory(self._parent)
        except OSError as error:
            raise UpstreamUnavailable(
                str(self._parent), f"cannot create a checkout directory: {error.strerror}"
            ) from error

    async def _sweep(self) -> None:
        async with self._sweep_lock:
            if not self._swept:
                await trio.to_thread.run_sync(sweep, self._parent)
                self._swept = True

    async def expire(self) -> None:
        """Remove the checkouts that are tainted or have been idle for too long."""
        now = trio.current_time()
        tainted, self._tainted = self._tainted, []
        await self._remove(tainted + [checkout for checkout, expiry in self._expiries().items() if expiry <= now])
        await self._remove_memos([client_env for client_env in self._memos if client_env() is None])

    async def wait_for_expiry(self) -> None:
        """Wait until a checkout expires, or for `idle_timeout` seconds at most."""
        with trio.move_on_after(self._idle_timeout) as scope:
            while not self._tainted:
                scope.deadline = min([scope.deadline, *self._expiries().values()])
                self._released = trio.Event()
                await self._released.wait()

    def _expiries(self) -> dict[Checkout, float]:
        """Return the trio time at which each idle checkout expires."""
        idle = sorted((c for c in self._checkouts.values() if not c.users), key=lambda c: -c.idle_since)
        excess_timeout = min(self._idle_timeout, EXCESS_IDLE_TIMEOUT)
        return {
            checkout: checkout.idle_since + (self._idle_timeout if rank < self._max_idle else excess_timeout)
            for rank, checkout in enumerate(idle)
        }

    async def aclose(self) -> None:
        """Remove all checkouts, even those in use."""
        await self._remove([*self._tainted, *self._checkouts.values()])
        await self._remove_memos(list(self._memos))

    async def _remove_memos(self, owners: list[weakref.ref[ClientEnvironment]]) -> None:
        directories = [self._memos.pop(owner) for owner in owners]
        with trio.CancelScope(shield=True):
            for directory in directories:
                await trio.to_thread.run_sync(remove_tree, directory)

    async def _remove(self, checkouts: list[Checkout]) -> None:
        for checkout in checkouts:
            key = checkout.path, checkout.owner
            if self._checkouts.get(key) is checkout:
                del self._checkouts[key]
        with trio.CancelScope(shield=True):
            for checkout in checkouts:
                await trio.to_thread.run_sync(remove_tree, checkout.directory)


def make_directory(parent: Path) -> Path:
    """Create a directory under `parent` with the subdirectories that `go_environment` needs. Raises OSError."""
    for level in (parent.parent, parent):  # The level above them is the data directory, which must stay deleted.
        level.mkdir(exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix=_PREFIX, dir=parent))
    for name in ("empty", "tmp", "mod", "gp", "c"):
        (directory / name).mkdir()
    return directory


def sweep(parent: Path) -> None:
    """Remove checkouts that a killed process left behind."""
    for directory in parent.glob(f"{_PREFIX}*"):
        remove_tree(directory)
