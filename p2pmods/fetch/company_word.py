"""Asks a company's module proxy for its word while peers deliver a file.

It may refuse a version for a policy, and a colleague may have that from before. What it refuses is neither kept nor
served. No answer, an error and a failed login are no refusal, for an expired password is not to stop all builds.
"""

from __future__ import annotations

import math
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final, TypeVar

import trio

from p2pmods.errors import SourceError
from p2pmods.upstream.failure import PolicyRefusal

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from p2pmods.gomod.module import FileKey
    from p2pmods.supervision import Tasks
    from p2pmods.upstream.route import Upstream

T = TypeVar("T")

PATIENCE: Final = 1.0  # seconds for its answer after a peer has delivered
MUTE: Final = 10.0  # seconds without such a wait after one in vain

_of_this_task: ContextVar[_Question | None] = ContextVar("company_word", default=None)


class CompanyWord:
    """`nursery` runs the questions."""

    def __init__(self, upstream: Upstream, nursery: Tasks) -> None:
        self.upstream = upstream
        self.nursery = nursery
        self.mute_until = -math.inf

    async def heeded(self, key: FileKey, search: Callable[[], Awaitable[T]]) -> T:
        """The result of `search`, which may get the file from peers. Raises PolicyRefusal."""
        question = _Question(self, key)
        before = _of_this_task.set(question)
        try:
            with question.search:
                return await search()
        finally:
            _of_this_task.reset(before)
            question.asking.cancel()
        assert question.refusal is not None
        raise question.refusal


class _Question:
    """About one file. A refusal cancels `search`."""

    def __init__(self, word: CompanyWord, key: FileKey) -> None:
        self.search, self.asking = trio.CancelScope(), trio.CancelScope()
        self.refusal: PolicyRefusal | None = None
        self._word = word
        self._key = key
        self._is_begun = False
        self._is_answered = trio.Event()

    def begin(self) -> None:
        if not self._is_begun:
            self._is_begun = True
            self._word.nursery.start_soon(self._ask)

    def count_as_answered(self) -> None:
        self._is_begun = True
        self._is_answered.set()

    async def _ask(self) -> None:
        try:
            with self.asking:
                self.refusal = await self._word.upstream.ask_word(self._key)
            if self.refusal is not None:
                self.search.cancel()
        finally:
            self._is_answered.set()

    async def wait(self) -> None:
        self.begin()
        is_mute = trio.current_time() < self._word.mute_until
        with trio.move_on_after(0 if is_mute else PATIENCE):
            await self._is_answered.wait()
        if not self._is_answered.is_set() and not is_mute:
            self._word.mute_until = trio.current_time() + MUTE
        await trio.lowlevel.checkpoint()  # where a refusal ends the search


def ask_company() -> None:
    """Peers are about to deliver what this task searches for: ask now."""
    if (question := _of_this_task.get()) is not None:
        question.begin()


@contextmanager
def company_speaks() -> Iterator[None]:
    """The upstream is asked for the file itself: if it fails for another reason than a policy, it need not be asked
    again."""
    try:
        yield
    except PolicyRefusal:
        raise
    except SourceError:
        if (question := _of_this_task.get()) is not None:
            question.count_as_answered()
        raise


async def heed_company() -> None:
    """A peer has delivered: wait a little for the answer, and be cancelled if that is a refusal."""
    if (question := _of_this_task.get()) is not None:
        await question.wait()
