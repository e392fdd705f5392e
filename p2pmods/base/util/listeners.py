"""Subscriptions to an event, which are all that an object may be given after it has been constructed."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Generic, ParamSpec

P = ParamSpec("P")


class Listeners(list[Callable[P, None]], Generic[P]):
    """The functions to call when an event occurs. They return nothing, so its source works without any."""

    def notify(self, *args: P.args, **kwargs: P.kwargs) -> None:
        for listener in tuple(self):  # Another thread may unsubscribe meanwhile.
            listener(*args, **kwargs)

    @contextmanager
    def subscribed(self, listener: Callable[P, None]) -> Iterator[None]:
        self.append(listener)
        try:
            yield
        finally:
            self.remove(listener)
