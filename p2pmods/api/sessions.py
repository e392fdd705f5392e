"""Sessions and path tokens: `http://127.0.0.1:3070/<token>` is the proxy URL of one command, or of `setup --strict`.

With such a token "temporarily unavailable" is a 503, as no other proxy follows. A session has all that is known of
one command, and ends with it.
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
    """One command's use of the node."""

    tally: Tally = field(default_factory=Tally)
    pins: GoSum | None = None
    origin: str = ""  # the name of that go.sum
    private: tuple[PrivateLists, ...] = ()  # the patterns of its shell
    is_offline: bool = False  # for this command the node behaves as if it were set to be offline
    uses_reserve: bool = False  # its files are cached even when the disk is low on space
    shell: CommandShell | None = None  # nothing else keeps it
    ahead: Plan | None = None
    lives: Callable[[], bool] | None = None  # whether the command still runs; blocks
    tells_why: bool = False  # what failed is told at its end, and so not in each answer as well
    is_launcher: bool = False  # go commands that come with its token get sessions of their own
    token: str = ""
    started: float = 0.0  # monotonic seconds, as `used`
    used: float = 0.0
    has_ended: bool = False

    def listed_h1(self, key: FileKey) -> str | None:
        """The h1 that this command's go.sum lists for the file, if any."""
        return None if self.pins is None else self.pins.h1(key)

    def h1_to_ask_by(self, key: FileKey) -> str | None:
        """As GoSum.h1_to_ask_by."""
        return None if self.pins is None else self.pins.h1_to_ask_by(key)

    def check(self, key: FileKey, h1: str | None) -> bool:
        """Whether the go.sum lists this hash. Raises HashMismatch when it lists another one."""
        pin = self.listed_h1(key)
        if pin is None or h1 is None:
            return False
        if pin != h1:
            raise HashMismatch(str(key), pin, h1, self.origin or "go.sum")
        return True

    def take(self, served: Served) -> bool:
        """Record a file that is ready to be served; False when the go.sum lists another hash."""
        try:
            pinned = self.check(served.key, served.h1)
        except HashMismatch:
            return False
        self.tally.record(served, pinned=pinned)
        return True

    def record_failure(self, failure: FetchFailed) -> bool:
        """True when the command tells why, so that the answer need not."""
        return self.tally.record_failure(failure) and self.tells_why


@dataclass(frozen=True, slots=True)
class Access:
    """How a client is served. `strict`: no other proxy follows. `is_early`: who it is, is not known yet."""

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
        """As Tally.awaiting, if there is a session."""
        return nullcontext() if self.session is None else self.session.tally.awaiting(name)

    @property
    def shell(self) -> CommandShell | None:
        return None if self.session is None else self.session.shell


class Tokens:
    """All sessions, and the path tokens: of some sessions, of `setup --strict`, and `api`, for a remote address."""

    def __init__(
        self, *, setup: Callable[[], str | None], api: str | None, monotonic: Callable[[], float], limits: ApiLimits
    ) -> None:
        """`setup` returns the current token of `setup --strict`, if any."""
        self._monotonic = monotonic
        self._limits = limits
        self._setup = setup
        self._sessions: dict[str, Access] = {}
        self._running: set[Session] = set()
        self._strict = Access(strict=True)
        self._fixed: dict[str, Access] = {} if api is None else {api: self._strict}
        self.is_required = api is not None

    def open(self, pins: GoSum | None, origin: str, **more: Any) -> Session:
        """A new session with a token, and `more` of its fields; the oldest is closed when there are too many."""
        self._end_abandoned()
        while len(self._sessions) >= self._limits.sessions:
            self.close(next(iter(self._sessions)))
        token, now = "run-" + secrets.token_urlsafe(16), self._monotonic()
        session = Session(pins=pins, origin=origin, token=token, started=now, used=now, **more)
        self._sessions[token] = Access(session, strict=True)
        self.add(session)
        return session

    def add(self, session: Session) -> None:
        """It counts from now on, until its command ends."""
        self._running.add(session)

    def private(self) -> list[PrivateLists]:
        """The private patterns of all commands that use the node now. For any thread."""
        return [lists for session in self._running.copy() for lists in session.private]

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Until cancelled: end the sessions of commands that have ended."""
        task_status.started()
        while True:
            await trio.sleep(self._limits.look)
            await self.end_finished()
            self._end_abandoned()

    async def end_finished(self, among: Callable[[Session], bool] = lambda _: True) -> None:
        """Look now whether the commands of these sessions still run."""
        if looks := [(one, one.lives) for one in self._running if one.lives is not None and among(one)]:
            for session, lives in await trio.to_thread.run_sync(lambda: [look for look in looks if not look[1]()]):
                if session.lives is lives:  # else it was passed on meanwhile
                    self._end(session)

    def _end_abandoned(self) -> None:
        for session in list(self._running):
            if session.lives is None and self._monotonic() - session.used > self._limits.abandoned:
                self._end(session)

    def _end(self, session: Session) -> None:
        """What a killed command started may go on with its token, but no longer as its user's shell."""
        self._running.discard(session)
        session.has_ended, session.shell = True, None
        if session.ahead is not None:
            session.ahead.stop()

    def session(self, token: str) -> Session | None:
        access = self._sessions.get(token)
        return access.session if access else None

    def close(self, token: str) -> None:
        """End a session, and its token."""
        if (session := self.session(token)) is not None:
            del self._sessions[token]
            self._end(session)

    def find(self, first: str) -> Access | None:
        """The access that the first element of a path gives. Tokens are compared in constant time."""
        for token, access in (*self._sessions.items(), *self._fixed.items()):
            if hmac.compare_digest(token.encode(), first.encode()):
                if access.session is not None:
                    access.session.used = self._monotonic()
                    if access.session.lives is None:  # it was not abandoned after all
                        self.add(access.session)
                return access
        setup = self._setup()
        if setup is not None and hmac.compare_digest(setup.encode(), first.encode()):
            return self._strict
        return None
