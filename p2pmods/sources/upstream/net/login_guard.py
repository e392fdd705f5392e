"""Keep background work from locking the user's account with a password that has changed.

Many servers lock an account after a few rejected logins, and `go` logs in only when the user runs it. So each request
that sends a login takes a `LoginGuard.turn`. One that a command is waiting for goes at once. The others follow these
rules:

1. Unless the login has just been accepted, one request goes first as a *trial*, and the others wait for its response.
   A 404 says nothing about the login, so the control request of the next rule is then sent to release the others.
2. A rejection may be about the file, because some proxies answer 401 for a missing module. So it is followed by a
   *control request* for something that has worked before. If that succeeds, the rejection does not count.
3. If the control request is rejected too, the login is *paused*: requests with it fail without being sent. If there
   is no control request, or it gets no answer, the third rejection has that effect. Those three are about different
   modules, so that one missing module cannot cause a pause.
4. The pause ends when a command succeeds with the login, or after a day. Other credentials are another login.

A `go` command with a `|` after the node repeats each failed request itself, so it would be rejected twice. Its
rejections therefore count too, and during the pause its requests are left to `go`. The node cannot see the responses,
but it ends the pause when such a file appears in the module cache.
"""

from __future__ import annotations

import math
import os
import time
from contextlib import asynccontextmanager, nullcontext
from dataclasses import dataclass, field
from enum import Enum, StrEnum, auto
from typing import TYPE_CHECKING, Final, NamedTuple

import structlog
import trio

from p2pmods.base.concurrency.request_context import FetchPurpose, current_context
from p2pmods.base.concurrency.waiting_clients import has_waiting_command, record_personal_failure, until_command_waits
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.sources.upstream.errors import LoginPaused
from p2pmods.sources.upstream.net.login_history import MAX_ENTRIES, Login, LoginHistory, Rejections

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable
    from pathlib import Path

MAX_WATCHED_FILES: Final = 16
MAX_REJECTIONS: Final = 3
PAUSE_DURATION: Final = 86400.0  # seconds
ACCEPTANCE_TTL: Final = 1.0  # seconds after an accepted request for which no trial is needed
COMMAND_ACCEPTANCE_TTL: Final = 30.0  # the same for a command's prefetches, if the command was running by then
CONFIRMATION_INTERVAL: Final = 60.0  # seconds until a control request that was of no use follows a 404 again
CONTROL_TIMEOUT: Final = 10.0  # seconds
TRIAL_TIMEOUT: Final = 5.0  # seconds until another trial starts, because a proxy may need minutes for one module

log = structlog.get_logger()


class Answer(Enum):
    """What a response says about the login in its request."""

    ACCEPTED = auto()  # The host has served the request.
    NOT_REJECTED = auto()  # The host may not have looked at the login, as with a 404.
    REJECTED = auto()
    FORBIDDEN = auto()  # The account may be suspended, but a 403 is usually about the file.
    UNKNOWN = auto()  # There was no response, or a server error.


_PASSES: Final = (Answer.ACCEPTED, Answer.NOT_REJECTED)
_DENIALS: Final = (Answer.REJECTED, Answer.FORBIDDEN)


class LoginSource(StrEnum):
    """Where the user has to change a password. The values appear in `status --json`."""

    GOAUTH = "goauth"  # This includes netrc.
    GOPROXY = "goproxy"
    WEB_PROXY = "web_proxy"


class PausedLogin(NamedTuple):
    """A login that `host` has rejected, and that background work would otherwise send."""

    host: str
    source: LoginSource


@dataclass(slots=True, eq=False)
class _State:
    """What is known about one login. Times are trio times."""

    fingerprint: str | None = None  # computed only if the history needs it
    rejections: Rejections = field(default_factory=Rejections)
    accepted_at: float = -math.inf  # the last such answer, unless a rejection has followed
    not_rejected_at: float = -math.inf  # the same for an answer that is either ACCEPTED or NOT_REJECTED
    accepted_sent_at: float = -math.inf  # when the newest accepted request was sent
    rejected_at: float = -math.inf  # the last answer that was REJECTED or FORBIDDEN
    is_doubted: bool = False  # whether it was REJECTED, and has not been ACCEPTED since
    unconfirmed_at: float = -math.inf  # when `confirm` last got no acceptance
    trials: list[float] = field(default_factory=list)  # when each trial that is in flight started
    counted_modules: set[str] = field(default_factory=set)  # those that `rejections` are about
    tried_modules: set[str] = field(default_factory=set)  # those of them that are not requested again
    waiting: int = 0  # the number of requests that wait for their turn
    watched_files: list[Path] = field(default_factory=list)  # those that `go` was left to download
    trusts_files: bool = True  # false if one has appeared, and the login has not been ACCEPTED since
    lock: trio.Lock = field(default_factory=trio.Lock)  # held while the history is read, or a rejection is checked
    changed: trio.lowlevel.ParkingLot = field(default_factory=trio.lowlevel.ParkingLot)


class LoginGuard:
    """Decides when a request may send a login. A node has one instance."""

    def __init__(self, history: LoginHistory, clock: Callable[[], float] = time.time) -> None:
        self.history = history
        self._clock = clock
        self._states: BoundedDict[Login, _State] = BoundedDict(MAX_ENTRIES)

    def is_paused(self, login: Login | None) -> bool:
        """Return whether background work has stopped sending `login`."""
        state = None if login is None else self._states.get(login)
        if login is None or state is None:
            return False
        if state.trusts_files and any(map(os.path.lexists, state.watched_files)):
            self._forget_rejections(login, state)
            state.is_doubted, state.trusts_files = True, False  # The file may have come from another proxy.
        return self._rejections(state) >= MAX_REJECTIONS

    def watch_file(self, login: Login, file: Path) -> None:
        """Record that `go` is about to download `file` with `login`, which works again if the file appears."""
        state = self._state(login)
        if not os.path.lexists(file):
            state.watched_files = [*state.watched_files, file][-MAX_WATCHED_FILES:]

    async def is_probably_stale(self, login: Login) -> bool:
        """Return whether `login` was rejected, and has not been accepted since the calling task's command began."""
        state = self._state(login)
        if self._has_unread_history(login, state):
            await self._read_history(login, state)
        has_worked = state.accepted_sent_at >= current_context().started_at
        return not has_worked and (self.is_paused(login) or state.is_doubted)

    @asynccontextmanager
    async def turn(self, login: Login, module: str = "", *, may_be_ignored: bool = False) -> AsyncIterator[None]:
        """Wait until the block may send `login`. Raises LoginPaused.

        The block must `record` its response, and must `check_rejection` before it ends. `may_be_ignored` marks a
        request that is never ACCEPTED, because the host may serve it without a look at the login.
        """
        state = self._state(login)
        is_trial = not has_waiting_command() and await self._wait_for_turn(login, state, module, may_be_ignored)
        if not is_trial:
            yield
            return
        started = trio.current_time()
        state.trials.append(started)
        try:
            yield
        finally:
            state.trials.remove(started)
            state.changed.unpark_all()

    async def _wait_for_turn(self, login: Login, state: _State, module: str, may_be_ignored: bool) -> bool:
        """Return whether the request is a trial. Raises LoginPaused."""
        while not has_waiting_command():
            has_had_its_try = self._rejections(state) > 0 and module in state.tried_modules
            if self.is_paused(login) or has_had_its_try:
                raise _paused_error(login)
            if state.lock.locked():
                next_trial_at = math.inf
            elif self._has_unread_history(login, state):
                with until_command_waits():
                    await self._read_history(login, state)
                continue
            elif _is_recent(state.not_rejected_at if may_be_ignored else state.accepted_at):
                return False
            else:
                next_trial_at = _next_trial_at(state)
            if next_trial_at <= trio.current_time():
                return True
            state.waiting += 1
            try:
                with until_command_waits(), trio.move_on_at(next_trial_at):
                    await state.changed.park()
            finally:
                state.waiting -= 1
        return False

    def record(self, login: Login, answer: Answer, *, sent_at: float) -> None:
        """Record the response to any request with `login` that was sent at the trio time `sent_at`."""
        state = self._state(login)
        state.is_doubted |= answer is Answer.REJECTED
        if answer in _DENIALS:
            state.rejected_at = trio.current_time()
            state.accepted_at = state.not_rejected_at = -math.inf
        if answer is Answer.ACCEPTED:
            state.accepted_sent_at = max(state.accepted_sent_at, sent_at)
        if answer not in _PASSES or sent_at < state.rejected_at:
            return  # The password may have changed while the request was in flight.
        if answer is Answer.ACCEPTED:
            self._forget_rejections(login, state)
            state.trusts_files = True
            state.accepted_at = trio.current_time()
        if not self._rejections(state):
            state.not_rejected_at = trio.current_time()
            state.changed.unpark_all()

    async def confirm(self, login: Login, control: Callable[[], Awaitable[Answer]]) -> None:
        """Send the control request if other requests are waiting for a trial that has got a 404.

        They would otherwise go one by one to a proxy that has only a company's own modules.
        """
        state = self._state(login)
        if has_waiting_command() or not state.trials or state.lock.locked():
            return
        has_just_failed = trio.current_time() - state.unconfirmed_at < CONFIRMATION_INTERVAL
        if has_just_failed or not state.waiting or self._rejections(state):
            return
        with until_command_waits():
            async with self._locked(state):
                answer = await control()
                if answer is not Answer.ACCEPTED:
                    state.unconfirmed_at = trio.current_time()
                if answer in _DENIALS:  # It counts once, because this rejection too may be about the file.
                    await self._count(login, state, Answer.UNKNOWN, "", is_forbidden=False)

    async def check_rejection(
        self,
        login: Login,
        control: Callable[[], Awaitable[Answer]],
        *,
        sent_at: float,
        module: str = "",
        is_forbidden: bool = False,
        is_repeated: bool = False,
    ) -> None:
        """Return if the caller should report the rejection of its request, and raise LoginPaused otherwise.

        `control` sends the control request. `is_forbidden` marks a 403, which a suspended account gets, but which
        usually is about the `module`. So it is reported until the pause. `is_repeated` marks a request that `go` will
        repeat. Only that counts among the rejections of a command, and all of them are reported.
        """
        state, is_command = self._state(login), has_waiting_command()
        if is_command:
            has_worked = state.accepted_sent_at >= current_context().started_at
            if has_worked or is_forbidden or not is_repeated or state.lock.locked():
                return
            module = ""  # The user may well try the same module again and again.
        with nullcontext() if is_command else until_command_waits():
            async with self._locked(state):
                if state.accepted_sent_at >= sent_at:
                    return
                if not self.is_paused(login):
                    answer = await control()
                    if answer in _PASSES:
                        return
                    await self._count(login, state, answer, module, is_forbidden)
            if not is_command and (self.is_paused(login) or not is_forbidden):
                raise _paused_error(login)

    def record_renewal(self, login: Login, former: Login, *, is_repeated: bool) -> None:
        """Record that a request was rejected with `former` and then with `login`.

        GOAUTH may give a new token each time, so that token must not start with a clean record. For `is_repeated`,
        see `check_rejection`.
        """
        state, former_state = self._state(login), self._state(former)
        if self.is_paused(former):
            state.rejections = former_state.rejections
        elif is_repeated or not has_waiting_command():
            total = max(self._rejections(state), self._rejections(former_state)) + 1
            state.rejections = Rejections(min(total, MAX_REJECTIONS - 1), float(self._clock()))

    async def _count(self, login: Login, state: _State, control: Answer, module: str, is_forbidden: bool) -> None:
        earlier = self._rejections(state)
        if not earlier:
            state.counted_modules.clear()
            state.tried_modules.clear()
        if module and not is_forbidden:
            state.tried_modules.add(module)
        if control not in _DENIALS and module in state.counted_modules:
            return
        if module:
            state.counted_modules.add(module)
        total = MAX_REJECTIONS if control in _DENIALS else earlier + 1
        state.rejections = Rejections(total, float(self._clock()))
        if self.is_paused(login):
            log.warning("background downloads are paused, because the login was rejected", host=login.host)
        with trio.CancelScope(shield=True):  # A temporary node may be about to stop.
            fingerprint = await self._fingerprint(login, state)
            if state.rejections.total:
                self.history.record_rejections(login.host, fingerprint, state.rejections)
                await trio.to_thread.run_sync(self.history.file.flush)

    def _forget_rejections(self, login: Login, state: _State) -> None:
        """A command must not wait for a fingerprint, so without one, forget all that belong to no other login."""
        state.rejections = Rejections()
        state.is_doubted = False
        state.watched_files.clear()
        saved = self.history.fingerprints(login.host)
        if state.fingerprint is not None:
            saved &= {state.fingerprint}
        elif saved:
            saved -= {other.fingerprint for other in self._states.values()}
        for fingerprint in saved:
            self.history.forget_rejections(login.host, fingerprint)

    def _has_unread_history(self, login: Login, state: _State) -> bool:
        return state.fingerprint is None and bool(self.history.fingerprints(login.host))

    async def _read_history(self, login: Login, state: _State) -> None:
        async with self._locked(state):
            saved = self.history.rejections(login.host, await self._fingerprint(login, state))
            state.rejections = max(state.rejections, saved)
            state.is_doubted |= saved.total > 0

    async def _fingerprint(self, login: Login, state: _State) -> str:
        if state.fingerprint is None:
            state.fingerprint = await trio.to_thread.run_sync(self.history.fingerprint, login, abandon_on_cancel=True)
        return state.fingerprint

    @asynccontextmanager
    async def _locked(self, state: _State) -> AsyncIterator[None]:
        try:
            async with state.lock:
                yield
        finally:
            state.changed.unpark_all()

    def _rejections(self, state: _State) -> int:
        is_of_today = abs(self._clock() - state.rejections.at) < PAUSE_DURATION  # The clock may be set back.
        return state.rejections.total if is_of_today else 0

    def _state(self, login: Login) -> _State:
        self._states[login] = self._states.get(login) or _State()
        return self._states[login]


def _is_recent(answered_at: float) -> bool:
    context = current_context()
    is_prefetch = context.purpose is not FetchPurpose.BACKGROUND and context.started_at <= answered_at
    return trio.current_time() - answered_at < (COMMAND_ACCEPTANCE_TTL if is_prefetch else ACCEPTANCE_TTL)


def _next_trial_at(state: _State) -> float:
    if not state.trials:
        return -math.inf
    latest = state.trials[-1]
    may_be_renewing = state.rejected_at >= latest  # A GOAUTH command may prompt for a long time.
    return math.inf if may_be_renewing else latest + TRIAL_TIMEOUT


def _paused_error(login: Login) -> LoginPaused:
    record_personal_failure()  # A command that joins the failing work then repeats it.
    return LoginPaused(login.host, "postponed, because the login was rejected")
