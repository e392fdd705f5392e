"""Sessions, and the path tokens that select them.

A session holds everything that the node knows about one command, and ends with that command. `p2pmods run` and
`p2pmods get` open one through the control API and receive a token, which makes their proxy URL
`http://127.0.0.1:3070/<token>`. `p2pmods setup --strict` and the `api_token` setting provide tokens without a
session.

A token also means that no other proxy follows this one in GOPROXY, so a temporary failure is reported as 503 and not
as 404.
"""

from __future__ import annotations

import hmac
import math
import secrets
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

import trio

from p2pmods.base.concurrency.waiting_clients import client_waits
from p2pmods.base.errors import HashMismatch
from p2pmods.base.util.listeners import Listeners
from p2pmods.builds.projects.git.location import UNKNOWN, Location
from p2pmods.builds.sessions.session_stats import SessionStats
from p2pmods.config.privacy.suspected_paths import GoSumState
from p2pmods.config.state.tokens import API_TOKEN_NAME
from p2pmods.go.gocmd.upgrades import NO_UPGRADES, Upgrades
from p2pmods.go.gomod.module import FileKind
from p2pmods.go.gomod.paths import is_toolchain

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.base.system.exit_status import ExitWatch
    from p2pmods.builds.projects.limits import SessionLimits
    from p2pmods.builds.sessions.client_process import Obstacle
    from p2pmods.config.values.private_lists import PrivateLists
    from p2pmods.go.gomod.h1 import GoSum
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.go.gomod.patterns import PathMatcher
    from p2pmods.proxy.fetch.prefetch_plan import PrefetchPlan
    from p2pmods.proxy.ingest.fetch_result import FetchFailed, FetchResult
    from p2pmods.sources.upstream.net.web_routes import CommandRoute
    from p2pmods.sources.upstream.prefix_search import PrefixSearch
    from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment

TOKEN_PREFIX: Final = "run-"  # noqa: S105 - not a secret


@dataclass(eq=False, repr=False)
class Session:
    """The state of one command that uses the node."""

    stats: SessionStats = field(default_factory=SessionStats)
    # The hashes in the command's go.sum, or None if it has none or it has not been read yet.
    pins: GoSum | None = None
    has_all_pins: bool = False  # `pins` has been read, or there is no go.sum
    origin: str = ""  # the file name of `pins`, for messages and evidence
    directory: str = ""  # the real path of the directory in which an identified `go` command runs
    project: str = ""  # the directory of the project of a p2pmods command
    location: Location = UNKNOWN
    private: tuple[PrivateLists, ...] = ()  # the private patterns in the command's environment
    suspects: PathMatcher | None = None  # the paths that its project points to, even if go.sum lacks them
    has_environment: bool = False  # the node has read the environment of this `go` command
    is_offline: bool = False  # treat the node as offline for this command
    uses_reserve: bool = False  # its files may use the disk space that the node otherwise leaves free
    client_env: ClientEnvironment | None = None  # has credentials, so this is the only lasting reference to it
    web_route: CommandRoute | None = None
    upgrades: Upgrades | None = NO_UPGRADES  # None for a `go get` whose project has not been read
    describes_only_graph: bool = False  # see `Intent`
    prefetch_plan: PrefetchPlan | None = None
    prefix_search: PrefixSearch | None = None  # set for an identified `go` command
    is_running: Callable[[], bool] | None = None  # reports whether the command is still running; blocks
    exit_watch: ExitWatch | None = None  # set for an identified `go` command
    reports_failures: bool = False  # the command prints failures when it ends, so responses omit the reason
    falls_back: bool = False  # a `|` follows the node in its GOPROXY, so it tries the next proxy after any error
    is_launcher: bool = False  # a `p2pmods run`: each `go` command that uses its token gets a child session
    token: str = ""
    started_at: float = 0.0  # monotonic seconds
    last_used_at: float = 0.0
    first_request_at: float = math.inf  # on the trio clock
    has_failed_lookup: bool = False  # it did not get a tile of the checksum database, which `stats` omits
    has_downloaded: bool = False  # it has received a go.mod or a zip other than a toolchain
    has_ended: bool = False

    @property
    def is_in_advance(self) -> bool:
        """Whether this is a command such as `p2pmods get`, which downloads files for a later build."""
        return bool(self.token) and not self.is_launcher

    def listed_h1(self, key: FileKey) -> str | None:
        """Return the hash that the command's go.sum lists for the file, if any."""
        return None if self.pins is None else self.pins.h1(key)

    def request_h1(self, key: FileKey) -> str | None:
        """Return the go.sum hash by which the file may be requested from peers, if any."""
        return None if self.pins is None else self.pins.request_h1(key)

    def check(self, key: FileKey, h1: str | None) -> bool:
        """Report whether go.sum lists this hash. Raises HashMismatch if it lists a different one."""
        pin = self.listed_h1(key)
        if pin is None or h1 is None:
            return False
        if pin != h1:
            raise HashMismatch(str(key), pin, h1, self.origin or "go.sum")
        return True

    def accept(self, result: FetchResult) -> bool:
        """Record that the file is being served, or return False if go.sum lists a different hash."""
        try:
            pinned = self.check(result.key, result.h1)
        except HashMismatch:
            return False
        self.stats.record(result, pinned=pinned)
        return True

    def record_failure(self, failure: FetchFailed) -> bool:
        """Record the failure. Return True if the command will report it, so that the response need not."""
        return self.stats.record_failure(failure) and self.reports_failures


@dataclass(frozen=True, slots=True)
class Access:
    """How a client's requests are served.

    `strict` means that no other proxy follows this one. `is_provisional` means that the client has not been
    identified yet. `is_remote` means that the client is not treated as a command on this machine, and so never has a
    session. `token_name` is the name of its named token, or "api_token". `is_container` means that it uses the Docker
    listener without a token. `obstacle` says why the node could not inspect a local `go` command.
    """

    session: Session | None = None
    strict: bool = False
    is_provisional: bool = False
    is_remote: bool = False
    is_public_only: bool = False
    token_name: str | None = None
    is_container: bool = False
    obstacle: Obstacle | None = None

    @property
    def private(self) -> tuple[PrivateLists, ...] | None:
        """The client's private patterns, or None if the node does not know them."""
        session = self.session
        return session.private if session is not None and (session.has_environment or session.is_in_advance) else None

    def go_sum_state(self, key: FileKey | None) -> GoSumState:
        """Return what the client's go.sum shows about a request. `key` is its file, if it has one."""
        if key is not None and self.lacks_hash(key):
            return GoSumState.LACKS_HASH
        session = self.session
        is_unread = session is not None and session.has_environment and not session.has_all_pins
        return GoSumState.UNREAD if is_unread else GoSumState.UNREMARKABLE

    def is_download(self, key: FileKey) -> bool:
        """An editor requests other metadata even of cached modules, and often without GOPRIVATE."""
        return key.kind is not FileKind.INFO and not (self.is_offline or is_toolchain(key.module.path))

    def downloads_as_public(self, key: FileKey) -> bool:
        """Return whether a request for the file shows that the client has no pattern for its path."""
        is_hidden = any(lists.hides(key.module.path) for lists in self.private or ())
        return self.is_download(key) and not (is_hidden or self.is_provisional)

    def lacks_hash(self, key: FileKey) -> bool:
        """Return whether the file has a hash, and the client's go.sum is known not to list it."""
        session = self.session
        if session is None or not (session.has_all_pins or session.is_in_advance):
            return False
        return key.kind is not FileKind.INFO and session.listed_h1(key) is None

    @property
    def is_offline(self) -> bool:
        return self.session is not None and self.session.is_offline

    @property
    def upgrades(self) -> Upgrades | None:
        """What the client may change in its go.mod, or None if that is unknown."""
        return None if self.session is None or self.session.is_launcher else self.session.upgrades

    def waiting(self) -> AbstractContextManager[None]:
        """Return the context in which to handle a request that this client is waiting for."""
        session = self.session
        now = trio.current_time()
        if session is None:
            return client_waits(started_at=now)
        session.first_request_at = min(session.first_request_at, now)
        return client_waits(
            is_offline=session.is_offline,
            uses_reserve=session.uses_reserve,
            client_env=session.client_env,
            web_route=session.web_route,
            started_at=now if session.is_launcher else session.first_request_at,  # A launcher has many commands.
        )

    def pending_request(self, name: str) -> AbstractContextManager[None]:
        """Return a context in which the session, if there is one, counts `name` as pending."""
        return nullcontext() if self.session is None else self.session.stats.pending_request(name)


class SessionRegistry:
    """All running sessions, and all valid path tokens.

    A token belongs to a session, to `p2pmods setup --strict`, or to the `api_token` setting (`api`).
    `own_token` is for the `go` commands that the node itself runs.
    """

    def __init__(
        self,
        *,
        setup: Callable[[], str | None],
        api: str | None,
        monotonic: Callable[[], float],
        limits: SessionLimits,
    ) -> None:
        """`setup` returns the current token of `p2pmods setup --strict`, if any."""
        self.on_ended: Listeners[[Session]] = Listeners()
        self._monotonic = monotonic
        self._limits = limits
        self._setup = setup
        self._sessions: dict[str, Access] = {}
        self._running: set[Session] = set()
        self._added = trio.lowlevel.ParkingLot()
        self._strict = Access(strict=True)
        self.own_token = TOKEN_PREFIX + secrets.token_urlsafe(16)
        self._fixed = {self.own_token: self._strict}
        if api is not None:
            self._fixed[api] = Access(strict=True, token_name=API_TOKEN_NAME)

    def open(self, pins: GoSum | None, origin: str, **fields: Any) -> Session:
        """Open a session with a new token, closing the oldest if there are too many. `fields` go to `Session`."""
        self._end_abandoned()
        while len(self._sessions) >= self._limits.max_sessions:
            self.close(next(iter(self._sessions)))
        token, now = TOKEN_PREFIX + secrets.token_urlsafe(16), self._monotonic()
        session = Session(pins=pins, origin=origin, token=token, started_at=now, last_used_at=now, **fields)
        self._sessions[token] = Access(session, strict=True)
        self.add(session)
        return session

    def add(self, session: Session) -> None:
        """Register a session as running, until its command ends."""
        self._running.add(session)
        self._added.unpark_all()

    def has_active_command(self) -> bool:
        """Return whether a local process that has sent requests is still running."""
        return any(session.is_running and session.first_request_at < math.inf for session in self._running)

    def private(self) -> list[PrivateLists]:
        """Return the private patterns of all running commands. Thread-safe."""
        return [lists for session in self._running.copy() for lists in session.private]

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """End the sessions of commands that have exited or gone idle, until canceled."""
        task_status.started()
        while True:
            if not self._running:
                await self._added.park()
            await trio.sleep(self._limits.session_poll_interval)
            await self.end_finished()
            self._end_abandoned()

    async def end_finished(self, among: Callable[[Session], bool] = lambda _: True) -> None:
        """End those sessions selected by `among` whose commands have exited."""
        if checks := [
            (other, other.is_running) for other in self._running if other.is_running is not None and among(other)
        ]:
            for session, is_running in await trio.to_thread.run_sync(
                lambda: [check for check in checks if not check[1]()]
            ):
                # Skip a session that was extended to its descendants in the meantime.
                if session.is_running is is_running:
                    self._end(session)

    def _end_abandoned(self) -> None:
        for session in list(self._running):
            if (
                session.is_running is None
                and self._monotonic() - session.last_used_at > self._limits.session_idle_timeout
            ):
                self._end(session)

    def _end(self, session: Session) -> None:
        """End the session and forget its credentials.

        The token stays valid, because programs that a killed command started may still be using it.
        """
        self._running.discard(session)
        session.has_ended = True
        if session.prefetch_plan is not None:
            session.prefetch_plan.stop()
        self.on_ended.notify(session)
        session.client_env = None
        session.web_route = None

    def session(self, token: str) -> Session | None:
        access = self._sessions.get(token)
        return access.session if access else None

    def close(self, token: str) -> None:
        """End a session and revoke its token."""
        if (session := self.session(token)) is not None:
            del self._sessions[token]
            self._end(session)

    def find(self, candidate: str) -> Access | None:
        """Return the access that `candidate` grants if it is a valid token. Comparisons take constant time."""
        for token, access in (*self._sessions.items(), *self._fixed.items()):
            if hmac.compare_digest(token.encode(), candidate.encode()):
                if access.session is not None:
                    access.session.last_used_at = self._monotonic()
                    if access.session.is_running is None:  # Revive the session if it had ended as idle.
                        self.add(access.session)
                return access
        setup = self._setup()
        if setup is not None and hmac.compare_digest(setup.encode(), candidate.encode()):
            return self._strict
        return None
