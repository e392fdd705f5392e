"""Resolve host names with a cache, and connect to the address that responds first (Happy Eyeballs, RFC 8305)."""

from __future__ import annotations

import itertools
import math
import socket
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import trio

from p2pmods.base.concurrency.race import DEFAULT_HEAD_START, Attempt, race

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

T = TypeVar("T")

_ADDRESS_TTL: Final = 30.0  # seconds for which addresses are cached
# Seconds without a reply after which a query or dial is repeated. The operating system's own retries back off further
# each time.
_REPEAT_INTERVAL: Final = 2.0
_MAX_ADDRESSES: Final = 16
_MAX_THREADS: Final = 100


@dataclass(slots=True)
class _Resolution:
    """The cached result of resolving one name."""

    lock: trio.Lock = field(default_factory=trio.Lock)
    addresses: tuple[str, ...] = ()
    expires_at: float = -math.inf
    failure: OSError | None = None
    failed_at: float = -math.inf


class NameResolver:
    """A caching resolver.

    Concurrent connections to a host share one query, because DNS servers drop bursts of queries.
    """

    def __init__(self) -> None:
        self._names: dict[str, _Resolution] = {}

    async def resolve(self, host: str) -> tuple[str, ...]:
        """Return the numeric addresses of `host` (at least one), alternating between IPv6 and IPv4. Raises OSError.

        This has no timeout, so the caller must set one.
        """
        resolution, started = self._names.setdefault(host, _Resolution()), trio.current_time()
        async with resolution.lock:
            if resolution.failure is not None and resolution.failed_at > started:
                raise resolution.failure.with_traceback(None)
            if trio.current_time() >= resolution.expires_at:
                try:
                    found = await call_hedged(partial(_query_resolver, host), close=lambda _: None)
                except OSError as error:
                    resolution.failure, resolution.failed_at = error, trio.current_time()
                    raise
                resolution.addresses = interleaved([str(entry[4][0]) for entry in found])[:_MAX_ADDRESSES]
                resolution.expires_at = trio.current_time() + _ADDRESS_TTL
        return resolution.addresses


class ResolverThreads(trio.abc.HostnameResolver):
    """A trio hostname resolver with its own thread pool.

    An unresponsive DNS server blocks each thread for a long time, and the store needs trio's default pool.
    """

    def __init__(self) -> None:
        self._threads = trio.CapacityLimiter(_MAX_THREADS)

    async def getaddrinfo(self, *args: Any, **kwargs: Any) -> Any:
        """Run `socket.getaddrinfo` in a resolver thread."""
        return await self._run(partial(socket.getaddrinfo, *args, **kwargs))

    async def getnameinfo(self, *args: Any, **kwargs: Any) -> Any:
        """Run `socket.getnameinfo` in a resolver thread."""
        return await self._run(partial(socket.getnameinfo, *args, **kwargs))

    async def _run(self, call: Callable[[], Any]) -> Any:
        return await trio.to_thread.run_sync(call, abandon_on_cancel=True, limiter=self._threads)


def use_resolver_threads() -> None:
    """Install `ResolverThreads` for this trio run, unless it already has a custom resolver, as in tests."""
    previous = trio.socket.set_custom_hostname_resolver(ResolverThreads())
    if previous is not None:
        trio.socket.set_custom_hostname_resolver(previous)


async def _query_resolver(host: str) -> list[Any]:
    """Return the result of getaddrinfo, and retry if it timed out. Raises OSError."""
    while True:
        started = trio.current_time()
        try:
            return await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        except socket.gaierror as error:
            timed_out = trio.current_time() - started > _REPEAT_INTERVAL / 2
            if error.errno != socket.EAI_AGAIN or not timed_out:
                raise


def interleaved(addresses: list[str]) -> tuple[str, ...]:
    """Remove duplicates and alternate IPv6 with IPv4, so that a broken address family costs only one head start."""
    unique = list(dict.fromkeys(addresses))
    ipv6 = [address for address in unique if ":" in address]
    ipv4 = [address for address in unique if ":" not in address]
    first, second = (ipv6, ipv4) if unique[:1] == ipv6[:1] else (ipv4, ipv6)
    mixed: list[str] = []
    for index in range(max(len(first), len(second))):
        mixed += first[index : index + 1] + second[index : index + 1]
    return tuple(mixed)


async def dial(addresses: tuple[str, ...], port: int) -> trio.SocketStream:
    """Connect to the address that responds first. Raises the last OSError if none does."""
    attempts = [Attempt(partial(trio.open_tcp_stream, address, port), DEFAULT_HEAD_START) for address in addresses]
    close: Callable[[trio.SocketStream], None] = lambda stream: stream.socket.close()  # noqa: E731
    return await call_hedged(partial(race, attempts, recoverable=OSError, close=close), close=close)


async def call_hedged(call: Callable[[], Awaitable[T]], *, close: Callable[[T], None]) -> T:
    """Start `call` again every two seconds until one of the calls finishes, and return or raise its outcome.

    This notices quickly when the network comes back. `close` is called with the results of the other calls.
    """
    return await race(itertools.repeat(Attempt(call, _REPEAT_INTERVAL)), close=close)
