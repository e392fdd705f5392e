"""Traffic is also counted per day."""

from __future__ import annotations

from contextlib import closing

from p2pmods.store.index import counters
from p2pmods.store.trust.evidence import SourceKind
from tests.store.opening import open_store


def test_daily_count_survives_a_restart_and_resets_at_midnight(data, monkeypatch):
    seen = []
    for day in (0, 20260101, 20260101, 20260102):  # Earlier releases wrote all counts under day 0.
        monkeypatch.setattr(counters, "_day", lambda day=day: day)
        with closing(open_store(data)) as store:
            store.traffic.count_served(SourceKind.PEER, 10)
            statistics = store.counts.statistics()
            seen.append((statistics.traffic_today["peer"].bytes, statistics.traffic["peer"].bytes))
    assert seen == [(10, 10), (10, 20), (20, 30), (10, 40)]
