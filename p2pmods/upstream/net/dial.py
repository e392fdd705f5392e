"""Resolve a host name, with a cache, and connect to the address that answers first (happy eyeballs, RFC 8305)."""

from __future__ import annotations

import itertools
import math
import socket
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import trio

from p2pmods.concurrency.race import ROUND_TRIP, Attempt, race

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

T = TypeVar("T")

_REMEMBERED: Final = 30.0  # seconds for which addresses are cached
_AGAIN: Final = 2.0  # seconds without an answer after which a question is asked once more; systems wait ever longer
_MAX_ADDRESSES: Final = 16
_MAX_THREADS: Final = 100


@dataclass(slots=True)
class _Resolution:
    asking: trio.Lock = field(default_factory=trio.Lock)
    addresses: tuple[str, ...] = ()
    until: float = -math.inf
    failure: OSError | None = None
    failed: float = -math.inf


class NameResolver:
    """Resolves names, with one query for concurrent connections to a host: resolvers drop bursts of queries."""

    def __init__(self) -> None:
        self._names: dict[str, _Resolution] = {}

    async def resolve(self, host: str) -> tuple[str, ...]:
        """The numeric addresses of `host`, at least one, IPv6 and IPv4 alternating. Raises OSError.

        Waits for a resolver that does not answer: the caller has the deadline.
        """
        name, began = self._names.setdefault(host, _Resolution()), trio.current_time()
        async with name.asking:
            if name.failure is not None and name.failed > began:
                raise name.failure.with_traceback(None)
            if trio.current_time() >= name.until:
                try:
                    found = await repeated(partial(_ask_resolver, host), close=lambda _: None)
                except OSError as error:
                    name.failure, name.failed = error, trio.current_time()
                    raise
                name.addresses = interleaved([str(entry[4][0]) for entry in found])[:_MAX_ADDRESSES]
                name.until = trio.current_time() + _REMEMBERED
        return name.addresses


class ResolverThreads(trio.abc.HostnameResolver):
    """Looks names up in threads of its own. A silent resolver keeps each for long, and the store needs the others."""

    def __init__(self) -> None:
        self._threads = trio.CapacityLimiter(_MAX_THREADS)

    async def getaddrinfo(self, *question: Any, **named: Any) -> Any:
        """As socket.getaddrinfo."""
        return await self._run(partial(socket.getaddrinfo, *question, **named))

    async def getnameinfo(self, *question: Any, **named: Any) -> Any:
        """As socket.getnameinfo."""
        return await self._run(partial(socket.getnameinfo, *question, **named))

    async def _run(self, ask: Callable[[], Any]) -> Any:
        return await trio.to_thread.run_sync(ask, abandon_on_cancel=True, limiter=self._threads)


def look_up_names_apart() -> None:
    """Do so from now on in this run of trio, unless it has a resolver of its own, as in tests."""
    before = trio.socket.set_custom_hostname_resolver(ResolverThreads())
    if before is not None:
        trio.socket.set_custom_hostname_resolver(before)


async def _ask_resolver(host: str) -> list[Any]:
    """The answer of getaddrinfo. Raises OSError."""
    while True:
        began = trio.current_time()
        try:
            return await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        except socket.gaierror as error:
            was_silent = trio.current_time() - began > _AGAIN / 2
            if error.errno != socket.EAI_AGAIN or not was_silent:
                raise


def interleaved(addresses: list[str]) -> tuple[str, ...]:
    """The addresses without duplicates, IPv6 and IPv4 alternating, so that a dead family costs one head start."""
    unique = list(dict.fromkeys(addresses))
    six = [address for address in unique if ":" in address]
    four = [address for address in unique if ":" not in address]
    first, second = (six, four) if unique[:1] == six[:1] else (four, six)
    mixed: list[str] = []
    for index in range(max(len(first), len(second))):
        mixed += first[index : index + 1] + second[index : index + 1]
    return tuple(mixed)


async def dial(addresses: tuple[str, ...], port: int) -> trio.SocketStream:
    """Connect to the address that answers first. Raises the last OSError when none does."""
    attempts = [Attempt(partial(trio.open_tcp_stream, address, port), ROUND_TRIP) for address in addresses]
    close: Callable[[trio.SocketStream], None] = lambda stream: stream.socket.close()  # noqa: E731
    return await repeated(partial(race, attempts, losing=OSError, close=close), close=close)


async def repeated(ask: Callable[[], Awaitable[T]], *, close: Callable[[T], None]) -> T:
    """What the first call of `ask` to end returns or raises; while none ends, another one starts every two seconds.

    A network that comes up is so noticed at once. `close` gets the results of other calls.
    """
    return await race(itertools.repeat(Attempt(ask, _AGAIN)), close=close)
