"""Track whether a client is blocked on a piece of work, and suspend timeouts while one is.

The `go` command has no response timeout, and a proxy may need minutes for a module that it has never seen. If the
node gave up first, it would fail a build that succeeds without it. But work that no client needs, such as a prefetch,
must not hang forever.

So each task belongs to a `Waiters` object, which counts the clients that are blocked on its work. A request handler
starts with a count of one (`client_waits`). When a task waits for shared work (singleflight), its count is added to
that work's count, and in turn to any work that this one waits for.

A block under `timeout_unless_client_waits` has no deadline while the count is positive. If there is no client, or
once the last one has disconnected, the original deadline applies.

Work can also be *needed* before a client waits for it, or by a client on another machine (`needed_while`). It then
keeps its deadlines, but does not give way to other downloads.

Alone, `go` recovers from a dead connection when the user interrupts it and tries again. So a client's patience covers
only a silence that began while its command was running. Work that is silent without such a client has *stalled*
(`watch_for_stall`). It then starts again for the newer clients, or is abandoned if there are none.
"""

from __future__ import annotations

import math
import weakref
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, cast

import trio

from p2pmods.base.concurrency.request_context import RequestContext, current_context, set_context, using_context

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator, Sequence
    from contextlib import AbstractContextManager

    from p2pmods.base.concurrency.request_context import ClientEnv, WebRouteChoice


@dataclass(slots=True, eq=False)
class _Client:
    """One request that a client is waiting for."""

    started_at: float  # the trio time of its command's first request
    is_command: bool  # false for background work that only has the patience of a client
    joined: set[Waiters] = field(default_factory=set)  # all work that it has waited for


class StallWatch:
    """The state of a block under `watch_for_stall`."""

    def __init__(self, timeout: float) -> None:
        self.scope = trio.CancelScope()
        self._timeout = timeout
        self._silent_since = trio.current_time()
        self._is_interrupted = False  # whether a client has disconnected during this silence

    def record_progress(self) -> None:
        """Record that data has arrived."""
        self._silent_since = trio.current_time()
        self._is_interrupted = False
        if self.scope.deadline != math.inf:
            self.scope.deadline = math.inf

    def review(self, waiters: Waiters, *, has_disconnected: bool) -> None:
        """Set the deadline after a client has joined the work or has disconnected."""
        self._is_interrupted |= has_disconnected
        deadline = self._silent_since + self._timeout
        # A prefetch may begin just before its command, which is then no retry.
        latest_start = self._silent_since if self._is_interrupted else deadline
        self.scope.deadline = math.inf if waiters.has_client_since(latest_start) else deadline


class Waiters:
    """Counts the clients that wait for one piece of work, directly or through other work that waits for it."""

    def __init__(self) -> None:
        self.is_abandoned = False  # see `abandon_unless_needed`
        self.has_personal_failure = False  # see `record_personal_failure`
        self._clients: list[_Client] = []
        self._watches: list[StallWatch] = []
        self._dependents: list[Waiters] = []  # the work that is waiting for this work
        self._deadlines: dict[trio.CancelScope, float] = {}  # the deadline of each scope while no client is waiting
        self._dependencies: list[Waiters] = []  # the work that this work is waiting for
        self._reasons: list[Callable[[], bool]] = []  # each reports whether someone needs this work
        self._sleepers: list[trio.CancelScope] = []  # the blocks under `until_client_waits`
        self._command_sleepers: list[trio.CancelScope] = []  # the blocks under `until_command_waits`

    @property
    def has_clients(self) -> bool:
        return bool(self._clients)

    @property
    def has_command(self) -> bool:
        return any(client.is_command for client in self._clients)

    def has_client_since(self, time: float) -> bool:
        """Return whether the command of a waiting client was already running at the trio time `time`."""
        return any(client.started_at <= time for client in self._clients)

    def is_needed(self) -> bool:
        """Return whether a command depends on this work, even if it is not a waiting client."""
        if self.has_clients or any(reason() for reason in self._reasons):
            return True
        return any(dependent.is_needed() for dependent in self._dependents)

    def attach_current_task(self) -> None:
        """Assign the calling task, and the tasks that it starts, to this work."""
        set_context(current_context()._replace(waiters=self))

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Count the calling task's clients as waiting for this work while the block runs."""
        caller = current_waiters()
        if caller is None:
            yield
            return
        caller._dependencies.append(self)
        self._dependents.append(caller)
        self._update_clients(joining=caller._clients)
        try:
            yield
        finally:
            caller._dependencies.remove(self)
            self._dependents.remove(caller)
            self._update_clients(leaving=caller._clients)

    def _update_clients(self, *, joining: Sequence[_Client] = (), leaving: Sequence[_Client] = ()) -> None:
        had_clients = self.has_clients
        for client in joining:
            self._clients.append(client)
            client.joined.add(self)
        for client in leaving:
            self._clients.remove(client)
        if joining:
            self._review_watches(has_disconnected=False)
        if self.has_clients != had_clients:
            for scope, deadline in self._deadlines.items():
                scope.deadline = math.inf if self.has_clients else deadline
            for sleeper in self._sleepers:
                sleeper.cancel()
        if self._command_sleepers and self.has_command:
            for sleeper in self._command_sleepers:
                sleeper.cancel()
        for dependency in self._dependencies:
            dependency._update_clients(joining=joining, leaving=leaving)

    def _review_watches(self, *, has_disconnected: bool) -> None:
        for watch in self._watches:
            watch.review(self, has_disconnected=has_disconnected)

    def _with_dependents(self) -> Iterator[Waiters]:
        yield self
        for dependent in self._dependents:
            yield from dependent._with_dependents()


@contextmanager
def client_waits(
    *,
    is_offline: bool = False,
    uses_reserve: bool = False,
    client_env: ClientEnv | None = None,
    started_at: float = math.inf,
    web_route: WebRouteChoice | None = None,
) -> Iterator[None]:
    """Run this block, and the tasks started in it, as a request that a client is waiting for.

    The arguments become the fields of the same name in the request's `RequestContext`.
    """
    context = RequestContext(
        is_offline=is_offline,
        fail_fast_timeout=current_context().fail_fast_timeout,
        uses_reserve=uses_reserve,
        client_env=None if client_env is None else weakref.ref(client_env),
        started_at=started_at,
        web_route=web_route,
    )
    with as_waiting_client(context):
        yield


@contextmanager
def as_waiting_client(context: RequestContext | None = None) -> Iterator[None]:
    """Give this block the patience of a waiting client, in `context` or else as a new command.

    Background work that uses this must set a deadline of its own.
    """
    is_command = context is not None or has_waiting_command()
    context = context or current_context()._replace(started_at=math.inf)
    client = _Client(min(context.started_at, trio.current_time()), is_command)
    waiters = Waiters()
    waiters._update_clients(joining=[client])
    is_answered = False
    try:
        with using_context(context._replace(waiters=waiters)):
            yield
        is_answered = True
    finally:
        waiters._update_clients(leaving=[client])
        if not is_answered:  # Otherwise, the work that it leaves behind is meant to continue.
            for work in client.joined:
                work._review_watches(has_disconnected=True)


class WorkLock:
    """A lock around network requests. The clients of all tasks that wait for it count as waiting for its holder.

    With an ordinary lock, a retry would wait behind background work whose connection has died.
    """

    def __init__(self) -> None:
        self._lock = trio.Lock()
        self._waiters = Waiters()

    @asynccontextmanager
    async def held(self) -> AsyncIterator[None]:
        with self._waiters.waiting():
            async with self._lock:
                with using_context(current_context()._replace(waiters=self._waiters)):
                    yield


def current_waiters() -> Waiters | None:
    """Return the `Waiters` of the work that the calling task belongs to, or None."""
    return cast("Waiters | None", current_context().waiters)


def has_waiting_client() -> bool:
    """Return whether a client is waiting for the calling task's work."""
    waiters = current_context().waiters
    return waiters is not None and waiters.has_clients


def has_waiting_command() -> bool:
    """Like `has_waiting_client`, but background work under `as_waiting_client` does not count."""
    waiters = current_waiters()
    return waiters is not None and waiters.has_command


def waiting_client_check() -> Callable[[], bool]:
    """Return a function that evaluates `has_waiting_client` for the calling task. Any task may call it later."""
    waiters = current_context().waiters
    return lambda: waiters is not None and waiters.has_clients


@contextmanager
def needed_while(is_needed: Callable[[], bool]) -> Iterator[None]:
    """Within the block, count the calling task's work as needed whenever `is_needed()` is true."""
    waiters = current_waiters() or Waiters()
    waiters._reasons.append(is_needed)
    try:
        yield
    finally:
        waiters._reasons.remove(is_needed)


def until_client_waits() -> AbstractContextManager[None]:
    """Cancel the block as soon as a client is waiting for the calling task's work."""
    waiters = current_waiters() or Waiters()
    return _until_woken(waiters._sleepers, is_over=waiters.has_clients)


def until_command_waits() -> AbstractContextManager[None]:
    """Cancel the block as soon as `has_waiting_command` is true."""
    waiters = current_waiters() or Waiters()
    return _until_woken(waiters._command_sleepers, is_over=waiters.has_command)


@contextmanager
def _until_woken(sleepers: list[trio.CancelScope], *, is_over: bool) -> Iterator[None]:
    with trio.CancelScope() as scope:
        if is_over:
            scope.cancel()
        sleepers.append(scope)
        try:
            yield
        finally:
            sleepers.remove(scope)


async def wait_for_client() -> None:
    """Return as soon as a client is waiting for the calling task's work."""
    with until_client_waits():
        await trio.sleep_forever()


@contextmanager
def timeout_unless_client_waits(seconds: float) -> Iterator[trio.CancelScope]:
    """Cancel the block after `seconds`, but not while a client is waiting for it."""
    deadline = trio.current_time() + seconds
    waiters = current_waiters() or Waiters()
    with trio.CancelScope(deadline=math.inf if waiters.has_clients else deadline) as scope:
        waiters._deadlines[scope] = deadline
        try:
            yield scope
        finally:
            del waiters._deadlines[scope]


@contextmanager
def watch_for_stall(timeout: float) -> Iterator[StallWatch]:
    """Cancel the block if it has stalled: it is silent for `timeout` seconds, and no client has waited that long.

    Only a client that joins or disconnects during the silence has that effect, so background work keeps its usual
    deadlines. The caller should then call `abandon_unless_needed`.
    """
    waiters = current_waiters() or Waiters()
    watch = StallWatch(timeout)
    waiters._watches.append(watch)
    try:
        with watch.scope:
            yield watch
    finally:
        waiters._watches.remove(watch)


def abandon_unless_needed() -> bool:
    """Return whether the calling task should give up its stalled work. If so, no later request joins that work."""
    waiters = current_waiters() or Waiters()
    if waiters.is_needed():
        return False
    for work in waiters._with_dependents():
        work.is_abandoned = True
    return True


def record_personal_failure() -> None:
    """Record that the calling task's work has met a failure that a command's credentials or patience may avoid."""
    for work in (current_waiters() or Waiters())._with_dependents():
        work.has_personal_failure = True
