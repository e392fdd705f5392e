"""Deadlines that are suspended while a client waits for the result.

go has no deadline for an answer, and a proxy may need minutes for a module that it has never seen. So a block under
`patience` has no deadline while a client waits for its result, directly or through work shared by several requests
(singleflight). Without a client, or once the last one has hung up, the ordinary deadline holds.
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
        self._waits: dict[trio.CancelScope, float] = {}  # with the deadline that holds without a client
        self._works: list[Demand] = []  # the work that this one waits for

    @property
    def is_there(self) -> bool:
        return self._clients > 0

    def begin(self) -> None:
        """Assign the calling task, and tasks that it starts, to this work."""
        _of_this_task.set(self)

    @contextmanager
    def shared(self) -> Iterator[None]:
        """The calling task waits for this work while the block runs."""
        waiting = _of_this_task.get()
        if waiting is None:
            yield
            return
        waiting._works.append(self)
        self._change(+waiting._clients)
        try:
            yield
        finally:
            waiting._works.remove(self)
            self._change(-waiting._clients)

    def _change(self, clients: int) -> None:
        was_there = self.is_there
        self._clients += clients
        if self.is_there != was_there:
            for scope, deadline in self._waits.items():
                scope.deadline = math.inf if self.is_there else deadline
        for work in self._works:
            work._change(clients)


@contextmanager
def client_waits() -> Iterator[None]:
    """A client waits for what this block does, and for what tasks started in it do."""
    client = Demand()
    client._change(+1)
    before = _of_this_task.set(client)
    try:
        yield
    finally:
        _of_this_task.reset(before)
        client._change(-1)


def current_demand() -> Demand | None:
    """The Demand of the work that the calling task belongs to."""
    return _of_this_task.get()


def is_awaited() -> bool:
    """Whether a client waits for the calling task's work."""
    return demand_check()()


def demand_check() -> Callable[[], bool]:
    """`is_awaited` of the calling task, for others to ask later."""
    demand = _of_this_task.get()
    return lambda: demand is not None and demand.is_there


@contextmanager
def patience(seconds: float) -> Iterator[trio.CancelScope]:
    """Cancel the block after `seconds`, but not before the last waiting client has gone."""
    deadline = trio.current_time() + seconds
    demand = _of_this_task.get()
    if demand is None:
        with trio.CancelScope(deadline=deadline) as scope:
            yield scope
        return
    with trio.CancelScope(deadline=math.inf if demand.is_there else deadline) as scope:
        demand._waits[scope] = deadline
        try:
            yield scope
        finally:
            del demand._waits[scope]
