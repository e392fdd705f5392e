"""What is known of the reachability of upstream hosts, so that no request waits for what another one found out.

A host is silent when it leaves a connection unanswered for a moment. From then on requests fail at once if others
can be asked (`in_haste`). The rest wait for the attempt under way, as the line may only be slow. Once that has
failed, all requests to the host fail at once for a while, which begins anew with each background probe that fails.
Any answer ends the outage. `now` is any monotonic clock.
"""

from __future__ import annotations

import math
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from p2pmods.concurrency.request_context import haste, is_command_offline

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator

LEFT_ALONE: Final = 5.0  # seconds without requests to a host after a failure; two probes fit into it
PORTAL_FOR: Final = 300.0  # seconds after a captive portal's page, unless a file arrives
WANTED_FOR: Final = 120.0  # seconds after a failed request for which its host is probed
SPEAKS_FOR: Final = 5.0  # seconds for which a host that answered shows that there is a network
TRIAL: Final = 10.0  # seconds after which another attempt may begin, if the first one never reports


@dataclass(frozen=True, slots=True)
class Outage:
    """A host that does not answer, `since` the beginning of the first attempt that it left unanswered.

    `tried`: when the newest attempt began. It is under way while `until` is None; later requests fail until then.
    Meanwhile those fail that are no more patient than one that `waited` so many seconds in vain.
    """

    since: float
    tried: float
    until: float | None = None
    waited: float = 0.0


class OfflineState:
    """What is known of the reachability of each host (`host:port`)."""

    def __init__(self, *, forced: bool = False) -> None:
        self._forced = forced
        self._outages: dict[str, Outage] = {}
        self._answered: dict[str, float] = {}  # time of the last answer to a request by host
        self._heard: dict[str, float] = {}  # the same, or of the last connection that it accepted
        self._attempts: dict[str, list[float]] = {}  # when each connection was begun that is being made, by host
        self._slowest = 0.0  # seconds until a step of a connection was answered, on this network
        self._portal_at = -math.inf
        self._wanted: dict[str, float] = {}  # time of the last request by host
        self._probed: dict[str, float] = {}  # time of the last background probe by host
        self.on_lost: Callable[[], None] = lambda: None  # called when the node is offline from now on
        self.on_back: Callable[[], None] = lambda: None  # called when the node was offline and a host answers again

    @property
    def forced(self) -> bool:
        """Whether the settings of the node, or of the command that this task works for, forbid any request."""
        return self._forced or is_command_offline()

    @property
    def offline_reason(self) -> str:
        """Which of the two forbids requests, as an error text."""
        return f"{'the node' if self._forced else 'this command'} is in offline mode"

    @property
    def offline(self) -> bool:
        """Whether the settings say so, or a host does not answer and no other does, as far as is known."""
        return self.forced or self._is_lost

    @property
    def _is_lost(self) -> bool:
        if not self._outages:
            return False
        newest = max(outage.since for outage in self._outages.values())
        others = [at for host, at in self._heard.items() if host not in self._outages]
        return max(others, default=-math.inf) <= newest - SPEAKS_FOR

    @property
    def is_untried(self) -> bool:
        """Whether nothing outside has been asked yet."""
        return not self._outages and not self._heard

    def wait(self, host: str, *, now: float) -> float:
        """0.0: ask the host now, then call `failed` or `succeeded`. Else the seconds until it may be tried again."""
        left, outage = self.left(host, now=now), self._outages.get(host)
        if not left and outage is not None and (outage.until is not None or now >= outage.tried + TRIAL):
            self._outages[host] = Outage(outage.since, now)
        return left

    def left(self, host: str, *, now: float) -> float:
        """The same seconds, for a request that is not sent yet."""
        self._wanted[host] = now
        outage = self._outages.get(host)
        if outage is None:
            return 0.0
        if outage.until is not None:
            return max(outage.until - now, 0.0)
        return max(outage.tried + TRIAL - now, 0.0) if haste() <= outage.waited else 0.0

    def is_out(self, host: str) -> bool:
        """Whether the host is in an outage. Unlike `wait`, this begins no attempt."""
        return host in self._outages

    @contextmanager
    def connecting(self, host: str, *, now: float) -> Iterator[None]:
        """A connection to the host is made in this block."""
        attempts = self._attempts.setdefault(host, [])
        attempts.append(now)
        try:
            yield
        finally:
            attempts.remove(now)

    def unanswered_since(self, host: str, *, now: float) -> float:
        """When the first of the attempts began that wait for this host now; `now` without any."""
        outage = self._outages.get(host)
        tried = [outage.tried] if outage is not None and outage.until is None else []
        heard = self._heard.get(host, -math.inf)
        return min((at for at in (*self._attempts.get(host, ()), *tried) if at >= heard), default=now)

    def patience(self, usual: float) -> float:
        """The seconds after which an unanswered host is silent: `usual`, more on a line that is known to be slow."""
        return max(usual, min(2 * self._slowest, TRIAL / 2))

    def silent(self, host: str, *, started: float, waited: float = 0.0) -> None:
        """An attempt to connect, begun at `started`, is still unanswered. It may go on, or ends after `waited`."""
        outage = self._outages.get(host)
        if outage is not None:
            self._outages[host] = replace(outage, waited=max(outage.waited, waited))
        elif self._answered.get(host, -math.inf) <= started:
            self._set_out(host, Outage(started, started, waited=waited))

    def heard(self, host: str, *, after: float, now: float) -> None:
        """The host accepted a connection, `after` so many seconds. Whether it answers requests is not known yet."""
        self._slowest = max(self._slowest, after)
        self._heard[host] = now
        outage = self._outages.get(host)
        if outage is not None and outage.until is None:
            del self._outages[host]

    def failed(self, host: str, *, started: float, now: float) -> None:
        """A request begun at `started` could not reach the host. Of several that fail together one counts."""
        if self._answered.get(host, -math.inf) > started:
            return  # another request succeeded after this one began
        outage = self._outages.get(host)
        if outage is None or outage.until is None or started >= outage.tried:
            since = started if outage is None else outage.since
            self._set_out(host, Outage(since, started, now + LEFT_ALONE))

    def _set_out(self, host: str, outage: Outage) -> None:
        was_lost = self._is_lost
        self._outages[host] = outage
        if self._is_lost and not was_lost:
            self.on_lost()

    def succeeded(self, host: str, *, now: float) -> None:
        """The host answered. If the node was offline, this ends the outages of all hosts."""
        was_lost = self._is_lost
        if was_lost and host in self._outages:
            self._outages.clear()
        self._outages.pop(host, None)
        self._answered[host] = self._heard[host] = now
        if was_lost:
            self.on_back()

    def next_to_probe(self, known: Collection[str], *, now: float) -> str | None:
        """The least recently probed host of `known` that is in an outage and had a recent request.

        While the node is offline those are probed too that answered once: they may show that there is a network. None
        without such a host, and behind a captive portal. Call `succeeded` or `failed` afterwards.
        """
        if self.forced or self.is_captive(now=now):
            return None
        out = [host for host in known if host in self._outages]
        wanted = [host for host in out if now - self._wanted.get(host, -math.inf) < WANTED_FOR]
        if wanted and self._is_lost:
            wanted += [host for host in known if host in self._heard and host not in self._outages]
        host = min(wanted, key=lambda one: self._probed.get(one, -math.inf), default=None)
        if host is not None:
            self._probed[host] = now
        return host

    def met_portal(self, *, now: float) -> None:
        """A captive portal's login page came instead of a file."""
        self._portal_at = now

    def delivered(self) -> None:
        """A file arrived, so there is no captive portal."""
        self._portal_at = -math.inf

    def is_captive(self, *, now: float) -> bool:
        """Whether a login page came in the last PORTAL_FOR seconds, and no file since."""
        return now - self._portal_at < PORTAL_FOR

    def network_changed(self) -> None:
        """An interface or address of this machine changed: end every outage, and forget the captive portal."""
        self._portal_at = -math.inf
        self._slowest = 0.0
        self._outages.clear()
