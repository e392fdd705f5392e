"""Resolve host names with a cache, and connect to the address that responds first (Happy Eyeballs, RFC 8305)."""

from __future__ import annotations

import itertools
import math
import socket
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import trio

from p2pmods.base.concurrency.race import DEFAULT_HEAD_START, Attempt, NoResult, race
from p2pmods.sources.upstream.net.internal_addresses import is_internal_address

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

T = TypeVar("T")

_ADDRESS_TTL: Final = 30.0  # seconds for which addresses are cached
# Seconds without a reply after which a query or dial is repeated. The operating system's own retries back off further
# each time.
_REPEAT_INTERVAL: Final = 2.0
_MAX_ADDRESSES: Final = 16
_ANY_PORT: Final = 443
_MAX_THREADS: Final = 100


@dataclass(slots=True)
class _Resolution:
    """The cached result of resolving one name."""

    lock: trio.Lock = field(default_factory=trio.Lock)
    addresses: tuple[str, ...] = ()
    resolved_at: float = -math.inf
    is_suspect: bool = False  # The addresses have failed, so they are resolved again before they expire.
    failure: OSError | None = None
    failed_at: float = -math.inf


class NameResolver:
    """A caching resolver.

    Concurrent connections to a host share one query, because DNS servers drop bursts of queries.

    The `go` command resolves the name for each connection, so a cached address must never cause a failure.
    Until the user logs in, a captive portal may answer every query with its own address.
    """

    def __init__(self) -> None:
        self._names: dict[str, _Resolution] = {}
        self._needed_ipv4_query = False  # whether the last name was resolved only by a query for IPv4 alone

    async def resolve(self, host: str) -> tuple[str, ...]:
        """Return the numeric addresses of `host` (at least one), alternating between IPv6 and IPv4. Raises OSError.

        This has no timeout, so the caller must set one.
        """
        resolution, started = self._names.setdefault(host, _Resolution()), trio.current_time()
        async with resolution.lock:
            if resolution.failure is not None and resolution.failed_at > started:
                raise resolution.failure.with_traceback(None)
            is_expired = trio.current_time() >= resolution.resolved_at + _ADDRESS_TTL
            if is_expired or resolution.is_suspect:
                try:
                    found = await self._query(host)
                except OSError as error:
                    resolution.failure, resolution.failed_at = error, trio.current_time()
                    raise
                resolution.is_suspect = False
                # A request that was allowed because the host is not internal must not be led there (DNS rebinding).
                turns_internal = _has_internal(found) and not _has_internal(resolution.addresses)
                if is_expired or not turns_internal:
                    resolution.addresses = interleaved(found)[:_MAX_ADDRESSES]
                    resolution.resolved_at = trio.current_time()
        return resolution.addresses

    async def _query(self, host: str) -> list[str]:
        """Query both address families, and if that takes long, also IPv4 alone. Raises OSError.

        If a name server ignores AAAA queries, the system withholds the IPv4 addresses for up to 15 seconds.
        """

        async def query_both() -> tuple[list[str], bool]:
            return await call_hedged(partial(_query_resolver, host), close=lambda _: None), False

        async def query_ipv4() -> tuple[list[str], bool]:
            return await _routable_ipv4_addresses(host), True

        head_start = DEFAULT_HEAD_START if self._needed_ipv4_query else _REPEAT_INTERVAL
        addresses, self._needed_ipv4_query = await race([Attempt(query_both, head_start), Attempt(query_ipv4)])
        return addresses

    def forget(self, host: str) -> None:
        """Resolve `host`, whose addresses have failed, again at its next use, like any name that shares one."""
        failed = set(self._names[host].addresses) if host in self._names else set()
        for resolution in self._names.values():
            if not failed.isdisjoint(resolution.addresses):
                resolution.is_suspect = True

    async def connect(self, host: str, addresses: tuple[str, ...], port: int) -> trio.SocketStream:
        """Dial the `addresses` of `host`, and while they are silent, any new ones that it gets. Raises OSError."""
        first = Attempt(partial(dial, addresses, port), _REPEAT_INTERVAL)
        return await race([first, Attempt(partial(self._dial_new_addresses, host, addresses, port))], close=_close)

    async def _dial_new_addresses(self, host: str, silent: tuple[str, ...], port: int) -> trio.SocketStream:
        resolution = self._names.setdefault(host, _Resolution())
        while True:
            if trio.current_time() >= resolution.resolved_at + _REPEAT_INTERVAL:
                self.forget(host)
            with suppress(OSError):
                if new := tuple(address for address in await self.resolve(host) if address not in silent):
                    return await dial(new, port)
            await trio.sleep(_REPEAT_INTERVAL)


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


def _has_internal(addresses: Iterable[str]) -> bool:
    return any(map(is_internal_address, addresses))


async def _routable_ipv4_addresses(host: str) -> list[str]:
    """Return the IPv4 addresses of `host`. Raises NoResult if it or this machine has only IPv6."""
    with suppress(OSError):
        if addresses := list(filter(_has_route, await _query_resolver(host, socket.AF_INET))):
            return addresses
    raise NoResult


def _has_route(ipv4_address: str) -> bool:
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect((ipv4_address, _ANY_PORT))  # This sends nothing.
        return True
    return False


async def _query_resolver(host: str, family: int = socket.AF_UNSPEC) -> list[str]:
    """Return the addresses from getaddrinfo, and retry if it timed out. Raises OSError."""
    while True:
        started = trio.current_time()
        try:
            found = await trio.socket.getaddrinfo(host, None, family=family, type=socket.SOCK_STREAM)
        except socket.gaierror as error:
            timed_out = trio.current_time() - started > _REPEAT_INTERVAL / 2
            if error.errno != socket.EAI_AGAIN or not timed_out:
                raise
        else:
            return [str(entry[4][0]) for entry in found]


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
    return await call_hedged(partial(race, attempts, recoverable=OSError, close=_close), close=_close)


def _close(stream: trio.SocketStream) -> None:
    stream.socket.close()


async def call_hedged(call: Callable[[], Awaitable[T]], *, close: Callable[[T], None]) -> T:
    """Start `call` again every two seconds until one of the calls finishes, and return or raise its outcome.

    This notices quickly when the network comes back. `close` is called with the results of the other calls.
    """
    return await race(itertools.repeat(Attempt(call, _REPEAT_INTERVAL)), close=close)
