"""Gets what members compiled for one build into its cache, in the order in which go needs it."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

import structlog
import trio

from p2pmods.concurrency.supervision import open_tasks
from p2pmods.errors import MalformedData, PeerError, PeerRefused, words
from p2pmods.protocol.buildcache import STANDARD, WordsDiffer

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from p2pmods.buildcache.builds import Build
    from p2pmods.buildcache.client import Member
    from p2pmods.protocol.buildcache import Compiled, Word

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class Wanted:
    """A package, the genuine `words` on which it is taken, and all who say the same."""

    words: list[Word]
    givers: list[str]

    @property
    def compiled(self) -> Compiled:
        return self.words[0].compiled


async def ask_all(members: Collection[Member], build: Build, need: int) -> dict[str, list[Word]]:
    """The words of those who answer in time, by their ids."""
    said: dict[str, list[Word]] = {}

    async def ask(member: Member) -> None:
        with suppress(PeerError):
            said[member.node] = await member.words(build)
            if len(said) >= need:
                scope.deadline = min(scope.deadline, trio.current_time() + build.limits.others)

    with trio.move_on_after(build.limits.asking) as scope:
        async with open_tasks() as tasks:
            for member in members:
                tasks.start_soon(ask, member)
    return said


def choose(said: Iterable[Sequence[Word]], build: Build, need: int) -> tuple[list[Wanted], list[WordsDiffer]]:
    """What the cache lacks and `need` nodes compiled alike; and where nodes differ, of whom nothing is taken.

    Each of `said` is one node's, in the order in which its builds needed them. Blocks.
    """
    placed = [(word.compiled.module != STANDARD, place, word) for words in said for place, word in enumerate(words)]
    by_action: dict[bytes, dict[str, Word]] = defaultdict(dict)
    for _, _, word in sorted(placed, key=lambda one: one[:2]):
        by_action[word.compiled.action].setdefault(word.node, word)
    differences: dict[frozenset[str], WordsDiffer] = {}
    wanted, room = [], build.limits.taken
    for action, by_node in by_action.items():
        words = list(by_node.values())
        if len({word.compiled for word in words}) > 1:
            words = [word for word in words if word.is_genuine()]
            if other := next((word for word in words if word.compiled.output != words[0].compiled.output), None):
                differences.setdefault(frozenset((words[0].node, other.node)), WordsDiffer(words[0], other))
                continue
            words = [word for word in words if word.compiled == words[0].compiled]
        if len(words) < need or words[0].compiled.size > min(build.limits.size, room) or build.cache.knows(action):
            continue
        if len(genuine := list(islice((word for word in words if word.is_genuine()), need))) == need:
            wanted.append(Wanted(genuine, [word.node for word in words]))
            room -= words[0].compiled.size
    at_odds = frozenset[str]().union(*differences)
    return [one for one in wanted if at_odds.isdisjoint(word.node for word in one.words)], list(differences.values())


@dataclass(slots=True)
class Taking:
    """One who fails or sends what is wrong is not asked again for this build. `words` are all that members said.

    Nothing is written once `may_write` returns False. It is called from worker threads.
    """

    build: Build
    may_write: Callable[[], bool]
    members: Mapping[str, Member] = field(default_factory=dict)
    words: list[Word] = field(default_factory=list)
    taken: list[Wanted] = field(default_factory=list)
    _failed: set[str] = field(default_factory=set)
    _under_way: Counter[str] = field(default_factory=Counter)

    async def run(self, wanted: Iterable[Wanted], is_allowed: Callable[[Wanted], bool]) -> None:
        """Download the packages in order. `is_allowed` is called for each when its turn comes."""
        queue = deque(wanted)

        async def work() -> None:
            while queue:
                one = queue.popleft()
                try:
                    if is_allowed(one):
                        await self._take(one)
                except OSError as error:  # as after `go clean -cache`
                    log.warning(
                        "failed to write to the build cache",
                        cache=str(self.build.cache.directory),
                        reason=words(error),
                    )
                    queue.clear()

        async with open_tasks() as tasks:
            for _ in range(self.build.limits.under_way):
                tasks.start_soon(work)

    async def _take(self, wanted: Wanted) -> None:
        compiled, cache = wanted.compiled, self.build.cache
        for node in sorted(wanted.givers, key=self._under_way.__getitem__):
            if node in self._failed or await trio.to_thread.run_sync(cache.knows, compiled.action):
                continue
            self._under_way[node] += 1
            try:
                content = await self.members[node].package(compiled)
                put = partial(cache.put, compiled, content, free=self.build.limits.free, may_write=self.may_write)
                is_cached = await trio.to_thread.run_sync(put)
            except PeerRefused:
                continue  # its go has trimmed this one, or it is busy
            except (PeerError, MalformedData) as error:
                log.warning("failed to download a compiled package", peer=node, reason=str(error))
                self._failed.add(node)
            else:
                self.taken += [wanted] if is_cached else []
                return
            finally:
                self._under_way[node] -= 1
