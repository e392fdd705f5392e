"""A circuit breaker for each upstream host, shared by all requests.

When the network is down, a connection attempt takes many seconds to fail. A build makes hundreds of requests, and
none should have to wait to learn what an earlier one has already found out. But a slow connection must not fail a
build either. So a host is in one of three states:

- Healthy: requests go to the host.
- Unresponsive: a connection attempt has had no reply for a moment. Requests under `fail_fast`, which have other
  sources, fail at once. The others wait for the attempt in progress, because the connection may only be slow.
- Unreachable: that attempt has failed. Requests to the host fail at once for RETRY_HOLDOFF seconds, and each failed
  background probe restarts that period.

This memory may send a request to another source, but it must not change the result of a command. A request that
`needs_answer` therefore always gets an attempt, unless an equally patient one has timed out during the same command.

Any response ends the outage. The network counts as down when a host is in an outage and no other host has
responded recently. The routes to Git hosts have breakers too, under keys that start with ROUTE_PREFIX. They do not
count toward that, because a Git host may be on the LAN or behind a VPN.

This module does no I/O. `now` may come from any monotonic clock.
"""

from __future__ import annotations

import math
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

from p2pmods.base.concurrency.request_context import current_context, fail_fast_timeout, is_command_offline
from p2pmods.base.concurrency.waiting_clients import has_waiting_client
from p2pmods.base.util.listeners import Listeners

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

RETRY_HOLDOFF: Final = 5.0  # seconds without requests to a host after a failure; long enough for two probes
# Seconds for which a captive portal is assumed after its page was seen, unless a file arrives.
CAPTIVE_PORTAL_TTL: Final = 300.0
PROBE_DURATION: Final = 120.0  # seconds after a failed request during which its host is probed
ONLINE_EVIDENCE_TTL: Final = 5.0  # seconds for which a host's response shows that the network is up
TRIAL_TIMEOUT: Final = 10.0  # seconds after which a new attempt may start if the previous one never reports a result
# Seconds that a fail-fast attempt gets for a host that is already in an outage. A host that is back usually needs
# less, and a background probe notices one that needs more.
RETRIAL_TIMEOUT: Final = 0.3
# Seconds that it gets for a host that has not responded since another host's outage began, and may have failed too.
SHARED_OUTAGE_TIMEOUT: Final = 0.5
ROUTE_PREFIX: Final = "route "
# Seconds for which a host must have been silent before a command that asks for the newest version gets an old answer.
SILENCE_TIMEOUT: Final = 10.0
MAX_SILENCE_TIMEOUT: Final = 30.0  # for a host that is known to be slower
DELAY_MARGIN: Final = 1.25  # the factor by which such a host may be slower than the last time
MAX_USUAL_STEP: Final = 3.0  # seconds; a route that took longer was probably waiting for a gap in the network to end


def needs_answer() -> bool:
    """Return whether a client is waiting for the calling task, and no other source is as good as the host.

    Such a request either has no other source, or only an old answer. In the second case it runs under
    `fail_fast(SILENCE_TIMEOUT)`.
    """
    return fail_fast_timeout() >= SILENCE_TIMEOUT and has_waiting_client()


@dataclass(frozen=True, slots=True)
class Outage:
    """The outage of one host.

    `since` is the start of the first attempt that got no reply, and `last_attempt_at` the start of the latest one.

    If `blocked_until` is set, the host is unreachable, and requests fail until then. If it is None, the host is
    unresponsive, and the latest attempt is still in progress. `waited` is then the longest timeout in seconds that
    has already expired without a reply, so a request whose fail-fast timeout is no longer than that fails at once.

    Attempts went without any reply, not even a refusal, from `silent_since` to `silent_until`. For requests that
    needed an answer, `timed_out` maps each fail-fast timeout to the start of the latest attempt that used it up.
    """

    since: float
    last_attempt_at: float
    blocked_until: float | None = None
    waited: float = 0.0
    silent_since: float = -math.inf
    silent_until: float = -math.inf
    refused_at: float = -math.inf
    timed_out: dict[float, float] = field(default_factory=dict)


class HostReachability:
    """The circuit breakers of all upstream hosts, keyed by `host:port`. `forced` turns on offline mode."""

    def __init__(self, *, forced: bool = False) -> None:
        self._forced = forced
        self._outages: dict[str, Outage] = {}
        self._last_response_at: dict[str, float] = {}  # when each host last responded to a request
        self._last_contact_at: dict[str, float] = {}  # when each host last responded or accepted a connection
        self._connecting_since: dict[str, list[float]] = {}  # start times of the connection attempts in progress
        self._slowest_step = 0.0  # the longest time in seconds that a step of connecting has taken on this network
        self._last_step: dict[str, float] = {}  # the time in seconds that each host last took to accept a connection
        self._expected_delay: dict[str, float] = {}  # see `expect_delay`
        self._portal_seen_at = -math.inf
        self._last_request_at: dict[str, float] = {}
        self._last_probe_at: dict[str, float] = {}
        self.on_request: Listeners[[]] = Listeners()  # called before each request to any host
        self.on_suspicion: Listeners[[]] = Listeners()  # called when a host or route is late or first fails
        self.on_offline: Listeners[[]] = Listeners()  # called when the node goes offline
        self.on_online: Listeners[[]] = Listeners()  # called when a host responds after the node was offline

    @property
    def is_forced_offline(self) -> bool:
        """Whether the node, or the command that the calling task serves, is in offline mode."""
        return self._forced or is_command_offline()

    @property
    def offline_reason(self) -> str:
        """An error message that says whether the node or the command is in offline mode."""
        return f"{'the node' if self._forced else 'this command'} is in offline mode"

    @property
    def is_network_down(self) -> bool:
        """Whether a host is in an outage and no other host has responded recently."""
        starts = [outage.since for host, outage in self._outages.items() if not _is_route(host)]
        if not starts:
            return False
        others = [at for host, at in self._last_contact_at.items() if not (host in self._outages or _is_route(host))]
        return max(others, default=-math.inf) <= max(starts) - ONLINE_EVIDENCE_TTL

    @property
    def has_outage(self) -> bool:
        """Whether any host or route is in an outage."""
        return bool(self._outages)

    def hosts_in_outage(self) -> list[str]:
        """Return the names of the hosts that are in an outage on any port or route."""
        return sorted(set(map(_host_name, self._outages)))

    @property
    def is_untried(self) -> bool:
        """Whether no upstream host has been contacted yet."""
        return all(map(_is_route, [*self._outages, *self._last_contact_at]))

    def begin_attempt(self, host: str, *, now: float) -> float:
        """Return the seconds until `host` may be tried again, or 0.0 if the caller may send a request now.

        After 0.0, the caller must report the result with `failed` or `succeeded`.
        """
        delay, outage = self.retry_delay(host, now=now), self._outages.get(host)
        if (
            not delay
            and outage is not None
            and (outage.blocked_until is not None or now >= outage.last_attempt_at + TRIAL_TIMEOUT)
        ):
            self._outages[host] = replace(outage, last_attempt_at=now, blocked_until=None, waited=0.0)
        return delay

    def record_request(self, host: str, *, now: float) -> None:
        """Count a recent request to `host` for `next_to_probe`."""
        self._last_request_at[host] = now
        self.on_request.notify()

    def retry_delay(self, host: str, *, now: float) -> float:
        """Return the same delay as `begin_attempt`, but without starting an attempt.

        The call counts as a recent request to `host` for `next_to_probe`.
        """
        self.record_request(host, now=now)
        outage = self._outages.get(host)
        if outage is None:
            return 0.0
        if needs_answer():
            starts = [start for timeout, start in outage.timed_out.items() if timeout >= fail_fast_timeout()]
            return RETRY_HOLDOFF if max(starts, default=-math.inf) >= current_context().started_at else 0.0
        if outage.blocked_until is not None:
            return max(outage.blocked_until - now, 0.0)
        return max(outage.last_attempt_at + TRIAL_TIMEOUT - now, 0.0) if fail_fast_timeout() <= outage.waited else 0.0

    def is_in_outage(self, host: str) -> bool:
        """Return whether `host` is in an outage. Unlike `begin_attempt`, this changes no state."""
        return host in self._outages

    @contextmanager
    def connecting(self, host: str, *, now: float) -> Iterator[None]:
        """Record that a connection to `host` is being opened while this block runs."""
        attempts = self._connecting_since.setdefault(host, [])
        attempts.append(now)
        try:
            yield
        finally:
            attempts.remove(now)

    def waiting_since(self, host: str, *, now: float) -> float:
        """Return the start time of the oldest attempt that is still waiting for `host`, or `now` if there is none."""
        outage = self._outages.get(host)
        trial_start = [outage.last_attempt_at] if outage is not None and outage.blocked_until is None else []
        last_contact = self._last_contact_at.get(host, -math.inf)
        return min(
            (at for at in (*self._connecting_since.get(host, ()), *trial_start) if at >= last_contact), default=now
        )

    def unresponsive_timeout(self, default: float) -> float:
        """Return the seconds without a reply after which a host is unresponsive.

        That is `default`, or more on a slow network.
        """
        return max(default, min(2 * self._slowest_step, TRIAL_TIMEOUT / 2))

    def max_fail_fast_wait(self, host: str, *, now: float) -> float:
        """Return the most seconds that a fail-fast attempt that starts now waits for each step of connecting."""
        usual = 2 * self._last_step.get(host, 0.0)
        if host in self._outages:
            return max(RETRIAL_TIMEOUT, usual)
        last_contact = self._last_contact_at.get(host, -math.inf)
        attempts = [outage.last_attempt_at for outage in self._outages.values() if outage.since >= last_contact]
        if attempts and (self.is_network_down or now - max(attempts) < PROBE_DURATION):
            return max(self.unresponsive_timeout(SHARED_OUTAGE_TIMEOUT), usual)
        return math.inf

    def silence_timeout(self, host: str) -> float:
        """Return the seconds without a reply after which an old answer may replace that of `host`."""
        expected = self._expected_delay.get(_host_name(host), 0.0)
        return min(max(SILENCE_TIMEOUT, DELAY_MARGIN * expected), MAX_SILENCE_TIMEOUT)

    def expect_delay(self, host: str, seconds: float) -> None:
        """Record that `host` can take this long to answer a query, on any of its ports and routes."""
        self._expected_delay[_host_name(host)] = seconds

    def is_silent(self, host: str, *, now: float) -> bool:
        """Return whether `host` has had its `silence_timeout` in this outage, and was still silent recently."""
        outage = self._outages.get(host)
        if outage is None or now - outage.silent_until > PROBE_DURATION:
            return False
        return outage.silent_until >= outage.silent_since + self.silence_timeout(host)

    def record_silence(self, host: str, *, started: float, now: float) -> None:
        """Record that `host`, if it is in an outage, has not replied to an attempt that began at `started`."""
        outage = self._outages.get(host)
        if outage is not None and started >= max(outage.refused_at, self._last_contact_at.get(host, -math.inf)):
            is_continued = started - outage.silent_until <= PROBE_DURATION
            since = min(started, outage.silent_since) if is_continued else started
            self._outages[host] = replace(outage, silent_since=since, silent_until=now)

    def end_silence(self, host: str, *, now: float) -> None:
        """Record that `host` has refused a connection. Its outage continues."""
        if host in self._outages:
            self._outages[host] = replace(self._outages[host], silent_until=-math.inf, refused_at=now)

    def mark_unresponsive(self, host: str, *, started: float, waited: float = 0.0) -> None:
        """Record that the connection attempt that began at `started` has had no reply yet.

        `waited` is the timeout after which the attempt gave up, or zero if it continues.
        """
        outage = self._outages.get(host)
        if outage is not None:
            self._outages[host] = replace(outage, waited=max(outage.waited, waited))
        elif self._last_response_at.get(host, -math.inf) <= started:
            self._set_outage(host, Outage(started, started, waited=waited))
        if waited and needs_answer() and host in self._outages:
            self._outages[host].timed_out[fail_fast_timeout()] = started

    def connected(self, host: str, *, elapsed: float, now: float) -> None:
        """Record that `host` accepted a connection after `elapsed` seconds. It may still fail to answer requests."""
        started = now - elapsed
        outage = self._outages.get(host)
        # An attempt that waited for an outage to end says nothing about the usual delay. If another attempt has
        # overtaken it, that one has already ended the outage.
        is_overtaken = self._last_contact_at.get(host, -math.inf) > started
        self._last_contact_at[host] = now
        if not is_overtaken and now - (started if outage is None else outage.since) < TRIAL_TIMEOUT / 2:
            self._slowest_step = max(self._slowest_step, elapsed)
            self._last_step[host] = elapsed
        if outage is not None and outage.blocked_until is None:
            del self._outages[host]

    def route_passed(self, route: str, *, elapsed: float) -> None:
        """Record how long a route took to connect. A slow tunnel says nothing about the rest of the network."""
        if elapsed <= MAX_USUAL_STEP:
            self._last_step[route] = elapsed

    def failed(self, host: str, *, started: float, now: float) -> None:
        """Record that a request that began at `started` could not reach `host`. Concurrent failures count as one."""
        if self._last_response_at.get(host, -math.inf) > started:
            return  # another request succeeded after this one began
        outage = self._outages.get(host)
        if outage is None or outage.blocked_until is None or started >= outage.last_attempt_at:
            outage = outage or Outage(started, started)
            self._set_outage(host, replace(outage, last_attempt_at=started, blocked_until=now + RETRY_HOLDOFF))

    def _set_outage(self, host: str, outage: Outage) -> None:
        was_down = self.is_network_down
        if host not in self._outages:
            self._last_probe_at.pop(host, None)  # A new outage is probed before the old ones.
            self.on_suspicion.notify()
        self._outages[host] = outage
        if self.is_network_down and not was_down:
            self.on_offline.notify()

    def succeeded(self, host: str, *, now: float) -> None:
        """Record a response from `host`. If the node was offline, this ends the outages of all hosts."""
        was_down = self.is_network_down and not _is_route(host)
        if was_down and host in self._outages:
            self._outages.clear()
        self._outages.pop(host, None)
        self._last_response_at[host] = self._last_contact_at[host] = now
        if was_down:
            self.on_online.notify()

    def next_to_probe(self, known: Collection[str], *, now: float) -> str | None:
        """Return the least recently probed host in `known` that is in an outage and has had a recent request.

        While the node is offline, hosts that responded earlier are candidates too, because they can show that the
        network is up. Returns None if there is no candidate, in offline mode, or behind a captive portal. The caller
        must report the result with `succeeded` or `failed`.
        """
        if self.is_forced_offline or self.is_captive(now=now):
            return None
        in_outage = [host for host in known if host in self._outages]
        candidates = [host for host in in_outage if now - self._last_request_at.get(host, -math.inf) < PROBE_DURATION]
        if candidates and self.is_network_down:
            candidates += [host for host in known if host in self._last_contact_at and host not in self._outages]
        host = min(candidates, key=lambda candidate: self._last_probe_at.get(candidate, -math.inf), default=None)
        if host is not None:
            self._last_probe_at[host] = now
        return host

    def saw_captive_portal(self, *, now: float) -> None:
        """Record that a response was a captive portal's login page instead of a file."""
        self._portal_seen_at = now

    def file_received(self) -> None:
        """Record that a file has arrived, which shows that there is no captive portal."""
        self._portal_seen_at = -math.inf

    def is_captive(self, *, now: float) -> bool:
        """Return whether a login page was seen in the last CAPTIVE_PORTAL_TTL seconds, and no file since."""
        return now - self._portal_seen_at < CAPTIVE_PORTAL_TTL

    def network_changed(self) -> None:
        """End every outage and forget the captive portal. Call this when a network interface or address changes."""
        self._portal_seen_at = -math.inf
        self._slowest_step = 0.0
        self._last_step.clear()
        self._expected_delay.clear()
        self._outages.clear()


def _host_name(host: str) -> str:
    authority = host.removeprefix(ROUTE_PREFIX).partition(" ")[0]
    return authority.rpartition(":")[0]


def _is_route(host: str) -> bool:
    return host.startswith(ROUTE_PREFIX)
