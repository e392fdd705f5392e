"""The savings never claim more than happened, across restarts and days."""

import random
import time
from collections import Counter

import pytest

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.index.unused_files import Origin
from p2pmods.store.trust.evidence import Delta, SourceKind
from tests.store.opening import open_store

ORIGINS = (
    Origin(SourceKind.PEER, 1000, "ann"),
    Origin(SourceKind.UPSTREAM, 1000),
    Origin(SourceKind.UPSTREAM, 1000, delta=Delta("example.com/m@v0.1.0", 700)),
)


@pytest.mark.parametrize("seed", range(3))
def test_the_savings_are_the_bytes_used_minus_their_downloads(tmp_path, monkeypatch, seed):
    choices = random.Random(seed)
    day = 0
    monkeypatch.setattr(time, "localtime", lambda *_: time.gmtime(1_765_000_000 + day * 86400))
    origins, used = {}, set()
    saved, background = Counter(), Counter()
    store = open_store(tmp_path)
    for _ in range(150):
        day += choices.randrange(2)
        key = FileKey(ModuleVersion("example.com/m", f"v1.0.{choices.randrange(40)}"), FileKind.ZIP)
        is_new = key not in origins
        origin = origins.setdefault(key, choices.choice(ORIGINS))
        uplink_bytes = (0, 1000, 300)[ORIGINS.index(origin)]
        if is_new:
            store.savings.record_download(key, origin, in_background=True)
            background[day] += uplink_bytes
        elif choices.random() < 0.2:
            store.savings.count_use(key, SourceKind.STORE, 1000, in_advance=True)
        else:
            assert store.savings.count_use(key, SourceKind.STORE, 1000) == (None if key in used else origin)
            saved[day] += 1000 if key in used else 1000 - uplink_bytes
            used.add(key)
        if choices.random() < 0.05:
            store.close()
            store = open_store(tmp_path)
        counts = store.counts.statistics().saved_recently
        assert (counts.peers + counts.cache + counts.deltas).bytes == sum(saved[day - age] for age in range(30))
        assert counts.background_upstream.bytes == sum(background[day - age] for age in range(30))
    store.close()
