"""State that threads share stays correct when a second thread runs in the middle of a change."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, contextmanager
from functools import partial
from itertools import count
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock, patch

import pytest
import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.base.concurrency.locked_bounded_dict import LockedBoundedDict
from p2pmods.base.concurrency.singleflight import gather
from p2pmods.builds.projects.known.registry import BuildSettings, Projects
from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.builds.projects.project_read_threads import DirectoryVisitor
from p2pmods.builds.projects.review.reviewer import PathReviewer
from p2pmods.builds.replication.cache_filler import CacheFiller
from p2pmods.builds.replication.replicator import Replicator
from p2pmods.config.privacy.privacy import Privacy
from p2pmods.config.settings.load import load_config
from p2pmods.config.values.private_lists import lists_from_go_env
from p2pmods.features.build_cache.gocache import GoCache
from p2pmods.features.build_cache.index import BuildCacheIndex
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.protocol.buildcache import CompiledPackage, make_tag, sign_attestations
from p2pmods.proxy.alarms.raising import Alarms
from p2pmods.proxy.fetch.peers.metadata_for_peers import PeerMetadataCache
from p2pmods.proxy.ingest.private_module_verifier import ManifestVerifier
from p2pmods.store.trust.evidence import Source, SourceKind
from p2pmods.store.trust.manifest import Manifest, Signers, sign_manifest
from tests.store.opening import open_store

MODULE = ModuleVersion("example.org/widget", "v1.0.0")
ZIP = FileKey(MODULE, FileKind.ZIP)
HASHES = [hash_go_mod(bytes(size)) for size in range(3)]


class PatchableDict(dict):
    pass


@contextmanager
def interrupted(owner, name, rival):
    """Run `rival` in another thread just before the next call of a method. If a lock stops it, it ends later."""
    original, futures = getattr(owner, name), []

    def call(*args, **named):
        setattr(owner, name, original)
        futures.append(pool.submit(rival))
        wait(futures, timeout=0.1)
        return original(*args, **named)

    with patch.object(owner, name, call), ThreadPoolExecutor(1) as pool:
        yield
    futures[0].result()


def test_review_covers_a_project_that_is_visible_but_not_yet_committed(tmp_path):
    projects = Projects(tmp_path, time.time, ProjectLimits())
    review = PathReviewer(projects, Mock(), Mock(), Mock(), None)
    reviewed = []
    review._review_projects = lambda: reviewed.append(len(projects.all()))
    review.update()
    with interrupted(projects, "_commit", review.update):
        projects.use(str(tmp_path / "shop"), BuildSettings())
    assert reviewed == [0, 1]
    review.update()
    assert reviewed == [0, 1]


def test_slow_flush_does_not_revive_an_expired_verdict(tmp_path):
    def expire():
        store.verdicts.expire(MODULE)
        store.verdicts.flush()

    with closing(open_store(tmp_path / "data")) as store:
        store.verdicts.record(MODULE, "upstream")
        with interrupted(store.verdicts._database, "write", expire):
            store.verdicts.flush()
        assert not store.verdicts.is_fresh(MODULE, "upstream")


def test_verdict_that_expires_at_the_end_of_a_flush_stays_expired(tmp_path):
    with closing(open_store(tmp_path / "data")) as store:
        verdicts = store.verdicts
        verdicts._unsaved = PatchableDict()
        verdicts.record(MODULE, "upstream")
        with interrupted(verdicts._unsaved, "pop", lambda: verdicts.expire(MODULE)):
            verdicts.flush()
        assert not verdicts.is_fresh(MODULE, "upstream")
        verdicts.record(MODULE, "upstream")
        verdicts.flush()
        assert verdicts.is_fresh(MODULE, "upstream")


def test_entry_may_be_discarded_while_it_is_assigned():
    entries = LockedBoundedDict(2)
    entries["kept"] = 1
    with interrupted(entries, "move_to_end", lambda: entries.discard("dropped")):
        entries["dropped"] = 2
    assert entries == {"kept": 1}


@pytest.fixture
def store(tmp_path):
    with closing(open_store(tmp_path / "data")) as opened:
        yield opened


def test_slow_flush_does_not_forget_that_a_zip_is_served_again(store):
    def serve():
        store.zip_checks.record_served(MODULE, "upstream")
        store.zip_checks.flush()

    store.zip_checks.record_missing(MODULE)
    with interrupted(store._core.database, "write", serve):
        store.zip_checks.flush()
    assert store.zip_checks.get(MODULE).missing_since is None


def test_zip_check_at_the_end_of_a_flush_is_kept(store):
    checks = store.zip_checks
    checks._unsaved = PatchableDict()
    checks.record_missing(MODULE)
    with interrupted(checks._unsaved, "pop", lambda: checks.record_served(MODULE, "upstream")):
        checks.flush()
    assert checks.get(MODULE).missing_since is None


@pytest.mark.parametrize(("slow", "fast"), [("v1.0.0", "v1.1.0"), ("v1.1.0", "v1.0.0")])
def test_higher_of_two_listed_versions_is_recorded(store, slow, fast):
    with interrupted(store._core.database, "write", lambda: store.record_versions(MODULE.path, [fast])):
        store.record_versions(MODULE.path, [slow])
    assert store.upstream_lists.highest(MODULE.path) == "v1.1.0"


def test_counting_a_response_leaves_the_disk_to_the_flush(tmp_path):
    with closing(open_store(tmp_path / "data", clock=count(0, 60).__next__)) as store:
        writes = store._core.database.writes
        store.traffic.count_served(SourceKind.STORE, 1)
        store.traffic.count_upload(1)
        assert store._core.database.writes == writes
        assert store.traffic.has_unsaved_counts


def test_alarm_lists_the_hashes_of_two_simultaneous_conflicts(store):
    def report(h1):
        alarms.copies_differ(ZIP, [(HASHES[0], ["ann"]), (h1, ["bob"])])

    alarms = Alarms(store, Mock())
    with interrupted(store.alarms, "raise_alarm", lambda: report(HASHES[1])):
        report(HASHES[2])
    [alarm] = store.alarms.all()
    assert all(h1 in alarm.text for h1 in HASHES)


@pytest.fixture
async def verifier(store, nursery):
    alarms = Alarms(store, Mock())
    return ManifestVerifier(store, lambda _key: None, Signers(), alarms, nursery, deferred_writes=AsyncMock())


def signed(zip_h1):
    return sign_manifest(Manifest(MODULE, HASHES[0], zip_h1), Ed25519PrivateKey.generate())


async def test_only_one_of_two_conflicting_manifests_is_accepted(store, verifier):
    results = await gather({h1: partial(verifier.accept_manifest, signed(h1)) for h1 in HASHES[1:]})
    assert [h1 for h1, is_accepted in results.items() if is_accepted] == [store.signed_h1(ZIP)]
    assert store.alarms.all()


@pytest.mark.parametrize("method", ["add_own", "accept_manifest"])
async def test_simultaneous_signatures_are_merged(verifier, method):
    await gather({number: partial(getattr(verifier, method), signed(HASHES[1])) for number in range(2)})
    assert len(verifier.read(MODULE).signatures) == 2


@pytest.mark.parametrize(("accepted", "kept"), [(HASHES[2], HASHES[2]), (None, HASHES[1])])
async def test_download_only_extends_a_manifest_that_was_accepted_meanwhile(store, verifier, accepted, kept):
    verifier._query_teammates = AsyncMock(return_value=(signed(HASHES[1]),))
    expected = await verifier.expected_hash(Mock(), ZIP)
    await verifier.accept_manifest(signed(accepted))
    await verifier.record_from_teammate(ZIP, expected.h1)
    assert store.signed_h1(ZIP) == kept
    assert bool(store.alarms.all()) == bool(accepted)


@pytest.mark.parametrize("listener", [Replicator._on_rows_changed, CacheFiller._count_private_changes])
def test_public_download_does_not_hide_a_private_one(listener):
    patterns = SimpleNamespace(matches=MODULE.path.__eq__)
    owner = Mock(_private_changes=0, _patterns=[patterns])
    owner._planner.privacy.shared = patterns
    with interrupted(patterns, "matches", lambda: listener(owner, [ZIP])):
        listener(owner, [FileKey(ModuleVersion("example.org/public", "v1.0.0"), FileKind.ZIP)])
    assert owner._private_changes == 1


def test_package_that_arrives_during_an_eviction_stays_in_the_index(tmp_path):
    index, cache = BuildCacheIndex(tmp_path), GoCache(tmp_path / "cache")
    package = CompiledPackage(make_tag("variant"), str(MODULE), MODULE.path, bytes(32), bytes(32), 1)
    attestations = sign_attestations(Ed25519PrivateKey.generate(), [package])
    with patch("time.time", return_value=1.0):
        index.record_downloaded(cache, [attestations])
    with interrupted(GoCache, "has_orphan", lambda: index.record_downloaded(cache, [attestations])):
        index.evict(0)
    assert index.attestations_for([package.action]) == attestations
    index.evict(0)
    assert not index.attestations_for([package.action])


def test_two_callers_both_visit_a_directory():
    visitor, visited = DirectoryVisitor(60), []
    first = SimpleNamespace(visit=visited.append)
    with interrupted(first, "visit", lambda: visitor.visit_all(["shop"], visited.append)):
        visitor.visit_all(["shop"], first.visit)
    assert visited == ["shop", "shop"]


def test_change_of_go_settings_does_not_drop_the_patterns_of_a_command(tmp_path):
    environ = {"P2PMODS_DATA": str(tmp_path), "GOENV": "off", "PATH": ""}
    privacy = Privacy(load_config({}, environ, lambda: None), GoSettings(environ))
    privacy.remember([lists_from_go_env({"GOPRIVATE": MODULE.path, "GONOSUMDB": "none"})])
    assert privacy.may_ask_sumdb(MODULE.path)
    stricter = lists_from_go_env({"GOPRIVATE": MODULE.path})
    with interrupted(type(stricter), "__eq__", lambda: privacy.remember([stricter])):
        privacy._move_to_end([lists_from_go_env({"GOPRIVATE": "other.example"})])
    assert not privacy.may_ask_sumdb(MODULE.path)


async def test_worker_reads_metadata_for_peers_without_the_checksum_client(nursery):
    sumdb = Mock(limits=Mock(max_cache_bytes=1 << 20))
    sumdb.cached_proof.return_value = None
    cache = PeerMetadataCache(None, Mock(), sumdb, Mock(), nursery=nursery)
    key = FileKey(MODULE, FileKind.MOD)
    result = cache._add(key, b"module example.org/widget\n", Source(SourceKind.UPSTREAM, "upstream", 0))
    assert await trio.to_thread.run_sync(cache.get, key) is None
    sumdb.cached_proof.return_value = Mock(mod_h1=result.h1)
    assert cache.get(key) is result
    sumdb.cached_proof.side_effect = AssertionError("only the event loop may call this")
    assert await trio.to_thread.run_sync(cache.get, key) is result
    cache._drop(key)
    assert await trio.to_thread.run_sync(cache.get, key) is None
