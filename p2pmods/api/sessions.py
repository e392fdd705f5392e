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
import secrets
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import trio

from p2pmods.api.session_stats import Tally
from p2pmods.errors import HashMismatch

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.api.limits import ApiLimits
    from p2pmods.config.private_lists import PrivateLists
    from p2pmods.fetch.prefetch import Plan
    from p2pmods.gomod.h1 import GoSum
    from p2pmods.gomod.module import FileKey
    from p2pmods.ingest.outcome import FetchFailed, Served
    from p2pmods.upstream.proxy.client_env import CommandShell


@dataclass(eq=False, repr=False)
class Session:
    """The state of one command that uses the node."""

    tally: Tally = field(default_factory=Tally)
    # the command's go.sum
    pins: GoSum | None = None
    origin: str = ""  # the file name of `pins`, for messages and evidence
    private: tuple[PrivateLists, ...] = ()  # the private patterns in the command's environment
    is_offline: bool = False  # treat the node as offline for this command
    uses_reserve: bool = False  # cache its files even when the disk is low on space
    shell: CommandShell | None = None  # has credentials, so this is the only lasting reference to it
    ahead: Plan | None = None
    lives: Callable[[], bool] | None = None  # reports whether the command is still running; blocks
    tells_why: bool = False  # the command prints failures when it ends, so responses omit the reason
    is_launcher: bool = False  # `go` commands that use this session's token get child sessions
    token: str = ""
    started: float = 0.0  # monotonic seconds
    used: float = 0.0
    has_ended: bool = False

    def listed_h1(self, key: FileKey) -> str | None:
        """Return the hash that the command's go.sum lists for the file, if any."""
        return None if self.pins is None else self.pins.h1(key)

    def h1_to_ask_by(self, key: FileKey) -> str | None:
        """Return the go.sum hash by which the file may be requested from peers, if any."""
        return None if self.pins is None else self.pins.h1_to_ask_by(key)

    def check(self, key: FileKey, h1: str | None) -> bool:
        """Report whether go.sum lists this hash. Raises HashMismatch if it lists a different one."""
        pin = self.listed_h1(key)
        if pin is None or h1 is None:
            return False
        if pin != h1:
            raise HashMismatch(str(key), pin, h1, self.origin or "go.sum")
        return True

    def take(self, served: Served) -> bool:
        """Record that the file is being served, or return False if go.sum lists a different hash."""
        try:
            pinned = self.check(served.key, served.h1)
        except HashMismatch:
            return False
        self.tally.record(served, pinned=pinned)
        return True

    def record_failure(self, failure: FetchFailed) -> bool:
        """Record the failure. Return True if the command will report it, so that the response need not."""
        return self.tally.record_failure(failure) and self.tells_why


@dataclass(frozen=True, slots=True)
class Access:
    """How a client's requests are served.

    `strict` means that no other proxy follows this one. `is_provisional` means that the client has not been
    identified yet.
    """

    session: Session | None = None
    strict: bool = False
    is_early: bool = False

    @property
    def is_offline(self) -> bool:
        return self.session is not None and self.session.is_offline

    @property
    def uses_reserve(self) -> bool:
        return self.session is not None and self.session.uses_reserve

    def awaiting(self, name: str) -> AbstractContextManager[None]:
        """Return a context in which the session, if there is one, counts `name` as pending."""
        return nullcontext() if self.session is None else self.session.tally.awaiting(name)

    @property
    def shell(self) -> CommandShell | None:
        return None if self.session is None else self.session.shell


class Tokens:
    """All running sessions, and all valid path tokens.

    A token belongs to a session, to `p2pmods setup --strict`, or to the `api_token` setting (`api`). If `api` is set,
    every module request needs a token.
    """

    def __init__(
        self, *, setup: Callable[[], str | None], api: str | None, monotonic: Callable[[], float], limits: ApiLimits
    ) -> None:
        """`setup` returns the current token of `p2pmods setup --strict`, if any."""
        self._monotonic = monotonic
        self._limits = limits
        self._setup = setup
        self._sessions: dict[str, Access] = {}
        self._running: set[Session] = set()
        self._strict = Access(strict=True)
        self._fixed: dict[str, Access] = {} if api is None else {api: self._strict}
        self.is_required = api is not None

    def open(self, pins: GoSum | None, origin: str, **more: Any) -> Session:
        """Open a session with a new token, closing the oldest if there are too many. `fields` go to `Session`."""
        self._end_abandoned()
        while len(self._sessions) >= self._limits.sessions:
            self.close(next(iter(self._sessions)))
        token, now = "run-" + secrets.token_urlsafe(16), self._monotonic()
        session = Session(pins=pins, origin=origin, token=token, started=now, used=now, **more)
        self._sessions[token] = Access(session, strict=True)
        self.add(session)
        return session

    def add(self, session: Session) -> None:
        """Register a session as running, until its command ends."""
        self._running.add(session)

    def private(self) -> list[PrivateLists]:
        """Return the private patterns of all running commands. Thread-safe."""
        return [lists for session in self._running.copy() for lists in session.private]

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """End the sessions of commands that have exited or gone idle, until canceled."""
        task_status.started()
        while True:
            await trio.sleep(self._limits.look)
            await self.end_finished()
            self._end_abandoned()

    async def end_finished(self, among: Callable[[Session], bool] = lambda _: True) -> None:
        """End those sessions selected by `among` whose commands have exited."""
        if checks := [(other, other.lives) for other in self._running if other.lives is not None and among(other)]:
            for session, is_running in await trio.to_thread.run_sync(
                lambda: [check for check in checks if not check[1]()]
            ):
                if session.lives is is_running:  # Otherwise the session was extended to descendants in the meantime.
                    self._end(session)

    def _end_abandoned(self) -> None:
        for session in list(self._running):
            if session.lives is None and self._monotonic() - session.used > self._limits.abandoned:
                self._end(session)

    def _end(self, session: Session) -> None:
        """End the session and forget its credentials.

        The token stays valid, because programs that a killed command started may still be using it.
        """
        self._running.discard(session)
        session.has_ended, session.shell = True, None
        if session.ahead is not None:
            session.ahead.stop()

    def session(self, token: str) -> Session | None:
        access = self._sessions.get(token)
        return access.session if access else None

    def close(self, token: str) -> None:
        """End a session and revoke its token."""
        if (session := self.session(token)) is not None:
            del self._sessions[token]
            self._end(session)

    def find(self, first: str) -> Access | None:
        """Return the access that `candidate` grants if it is a valid token. Comparisons take constant time."""
        for token, access in (*self._sessions.items(), *self._fixed.items()):
            if hmac.compare_digest(token.encode(), first.encode()):
                if access.session is not None:
                    access.session.used = self._monotonic()
                    if access.session.lives is None:  # Revive the session if it had ended as idle.
                        self.add(access.session)
                return access
        setup = self._setup()
        if setup is not None and hmac.compare_digest(setup.encode(), first.encode()):
            return self._strict
        return None
