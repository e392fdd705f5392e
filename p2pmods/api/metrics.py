"""The Prometheus metrics at `/-/metrics`, computed from each component's statistics on every scrape."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from p2pmods.fetch.recent_failures import RecentFailures
    from p2pmods.httpd.server import ServerStatistics
    from p2pmods.reports.mesh import PeersReport
    from p2pmods.store.store import StoreStatistics
    from p2pmods.sumdb_client.interface import SumdbStatistics
    from p2pmods.upstream.goproxy_list import UpstreamStatistics

ONLINE_STATES: Final = ("alive", "suspect", "leaf", "linked")  # peer states that count as online


class Metrics:
    """A Prometheus collector for the store, the server, the upstream, the checksum database and the mesh."""

    def __init__(
        self,
        store: Callable[[], StoreStatistics],
        server: Callable[[], ServerStatistics],
        upstream: Callable[[], UpstreamStatistics],
        sumdb: Callable[[], SumdbStatistics],
        unproven: Callable[[], int | None],
        peers: Callable[[], PeersReport],
        failures: RecentFailures,
        unstored: Callable[[], int],
    ) -> None:
        """`peers` returns the report of `p2pmods peers --json`. `unstored` counts files served but not cached."""
        self._failures = failures
        self._unstored = unstored
        self._store = store
        self._server = server
        self._upstream = upstream
        self._sumdb = sumdb
        self._unproven = unproven
        self._peers = peers

    def text(self) -> bytes:
        """Return the metrics in the Prometheus text format."""
        from prometheus_client import CollectorRegistry, generate_latest

        registry = CollectorRegistry()
        registry.register(self)
        return generate_latest(registry)

    def collect(self) -> Iterator[Any]:
        """Yield the metric families. prometheus_client calls this."""
        from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

        store, server, upstream, sumdb = self._store(), self._server(), self._upstream(), self._sumdb()
        unproven = self._unproven()
        gauges = {
            "held_modules": ("Module versions in the cache, including those with only a go.mod file", store.modules),
            "held_files": ("Files in the cache", store.files),
            "held_bytes": ("Size of the cache in bytes", store.bytes),
            "unproven_files": (
                "Cached files of public modules that are not verified yet (-1 until counted)",
                -1 if unproven is None else unproven,
            ),
            "alarms": ("Alarms that have not been cleared", sum(not alarm.acknowledged for alarm in store.alarms)),
            "store_writable": (
                "1 when new files are cached, 0 when the disk is full, nearly full or failing",
                int(store.disk_error is None),
            ),
            "open_connections": ("Open HTTP client connections", server.open),
            "upstream_online": ("1 when the upstream is reachable", int(upstream.state == "online")),
            "sumdb_records": ("Cached checksum database records", sumdb.records),
            "sumdb_frozen": (
                "1 when the checksum database is frozen after conflicting tree heads",
                int(sumdb.state == "frozen"),
            ),
        }
        for name, (text, value) in gauges.items():
            yield GaugeMetricFamily(f"p2pmods_{name}", text, value)
        files = CounterMetricFamily("p2pmods_answered_files", "Files served to clients, by source", labels=["source"])
        size = CounterMetricFamily("p2pmods_answered_bytes", "Bytes served to clients, by source", labels=["source"])
        for source, traffic in store.traffic_since_start.items():
            files.add_metric([source], traffic.files)
            size.add_metric([source], traffic.bytes)
        yield from (files, size)
        yield CounterMetricFamily("p2pmods_requests", "HTTP requests handled", server.handled + server.prerendered)
        yield CounterMetricFamily(
            "p2pmods_request_errors", "HTTP requests that failed with an internal error", server.errors
        )
        yield from self._failure_metrics(upstream)
        yield from self._mesh_metrics(store)

    def _failure_metrics(self, upstream: UpstreamStatistics) -> Iterator[Any]:
        from prometheus_client.core import CounterMetricFamily

        # There is no label for the host, because the metrics can be read without a token.
        counters = {
            "upstream_requests": (
                "Requests to upstream proxies and the checksum database",
                sum(host.requests for host in upstream.hosts),
            ),
            "upstream_errors": (
                "Failed upstream requests, excluding 404 and 410 responses",
                sum(host.errors for host in upstream.hosts),
            ),
            "uncached_files": ("Files that were served but could not be cached", self._unstored()),
        }
        for name, (text, value) in counters.items():
            yield CounterMetricFamily(f"p2pmods_{name}", text, value)
        failed = CounterMetricFamily(
            "p2pmods_failed_requests", "Requests that no source could serve", labels=["reason"]
        )
        for verdict, count in self._failures.totals.items():
            failed.add_metric([verdict.name.lower()], count)
        yield failed

    def _mesh_metrics(self, store: StoreStatistics) -> Iterator[Any]:
        from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

        report = self._peers()
        mesh, peers = report["mesh"], report["peers"]
        role: str | None = mesh.get("role")
        gauges = {
            "mesh_on": ("1 when peer sharing is on and not paused", int(mesh["state"] == "on")),
            "mesh_director": (
                "1 when this node accepts incoming peer connections (director role)",
                int(role == "director"),
            ),
            "mesh_links": ("Open peer connections", sum(peer["linked"] for peer in peers)),
            "mesh_peers": ("Known peers that are online", sum(peer["state"] in ONLINE_STATES for peer in peers)),
            "mesh_offered_files": ("Files offered to peers", mesh.get("offered", 0)),
            "mesh_giving": ("Uploads to peers in progress", mesh.get("given_now", 0)),
        }
        for name, (text, value) in gauges.items():
            yield GaugeMetricFamily(f"p2pmods_{name}", text, value)
        received = mesh.get("received", {"files": 0, "bytes": 0})
        yield CounterMetricFamily("p2pmods_given_files", "Files uploaded to peers", store.uploaded_since_start.files)
        yield CounterMetricFamily("p2pmods_given_bytes", "Bytes uploaded to peers", store.uploaded_since_start.bytes)
        yield CounterMetricFamily("p2pmods_received_files", "Files downloaded from peers", received["files"])
        yield CounterMetricFamily("p2pmods_received_bytes", "Bytes downloaded from peers", received["bytes"])
        claims = CounterMetricFamily(
            "p2pmods_claims", "Module zip lookups among peers, by outcome", labels=["outcome"]
        )
        for outcome, count in mesh.get("claims", {}).items():
            claims.add_metric([outcome], count)
        yield claims
