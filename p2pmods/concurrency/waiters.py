"""Track whether a client is blocked on a piece of work, and suspend timeouts while one is.

The `go` command has no response timeout, and a proxy may need minutes for a module that it has never seen. If the
node gave up first, it would fail a build that succeeds without it. But work that no client needs, such as a prefetch,
must not hang forever.

So each task belongs to a `Waiters` object, which counts the clients that are blocked on its work. A request handler
starts with a count of one (`client_waits`). When a task waits for shared work (singleflight), its count is added to
that work's count, and in turn to any work that this one waits for.

A block under `timeout_unless_client_waits` has no deadline while the count is positive. If there is no client, or
once the last one has disconnected, the original deadline applies.
"""

from __future__ import annotations

import math
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING

import trio

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_of_this_task: ContextVar[Demand | None] = ContextVar("demand", default=None)


class Demand:
    """Counts the clients that wait for one piece of work, directly or through other work that waits for it."""

    def __init__(self) -> None:
        self._clients = 0
        self._waits: dict[trio.CancelScope, float] = {}  # the deadline of each scope while no client is waiting
        self._works: list[Demand] = []  # the work that this work is waiting for

    @property
    def is_there(self) -> bool:
        return self._clients > 0

    def begin(self) -> None:
        """Assign the calling task, and the tasks that it starts, to this work."""
        _of_this_task.set(self)

    @contextmanager
    def shared(self) -> Iterator[None]:
        """Count the calling task's clients as waiting for this work while the block runs."""
        caller = _of_this_task.get()
        if caller is None:
            yield
            return
        caller._works.append(self)
        self._change(+caller._clients)
        try:
            yield
        finally:
            caller._works.remove(self)
            self._change(-caller._clients)

    def _change(self, clients: int) -> None:
        had_clients = self.is_there
        self._clients += clients
        if self.is_there != had_clients:
            for scope, deadline in self._waits.items():
                scope.deadline = math.inf if self.is_there else deadline
        for dependency in self._works:
            dependency._change(clients)


@contextmanager
def client_waits() -> Iterator[None]:
    """Mark this block, and the tasks started in it, as work that a client is waiting for."""
    client = Demand()
    client._change(+1)
    token = _of_this_task.set(client)
    try:
        yield
    finally:
        _of_this_task.reset(token)
        client._change(-1)


def current_demand() -> Demand | None:
    """Return the `Waiters` of the work that the calling task belongs to, or None."""
    return _of_this_task.get()


def is_awaited() -> bool:
    """Return whether a client is waiting for the calling task's work."""
    return demand_check()()


def demand_check() -> Callable[[], bool]:
    """Return a function that evaluates `has_waiting_client` for the calling task. Any task may call it later."""
    waiters = _of_this_task.get()
    return lambda: waiters is not None and waiters.is_there


@contextmanager
def patience(seconds: float) -> Iterator[trio.CancelScope]:
    """Cancel the block after `seconds`, but not while a client is waiting for it."""
    deadline = trio.current_time() + seconds
    waiters = _of_this_task.get()
    if waiters is None:
        with trio.CancelScope(deadline=deadline) as scope:
            yield scope
        return
    with trio.CancelScope(deadline=math.inf if waiters.is_there else deadline) as scope:
        waiters._waits[scope] = deadline
        try:
            yield scope
        finally:
            del waiters._waits[scope]
