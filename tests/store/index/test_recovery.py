"""A lost or corrupt index is rebuilt from the files and the audit log, and files are verified again before use."""

from __future__ import annotations

import json
import os
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from p2pmods.config.policy.marks import VersionRefused
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.datadir import fs
from p2pmods.store.index.audit import read_audit
from p2pmods.store.index.audit_rotation import rotate_audit
from p2pmods.store.trust.evidence import FromUpstream, Pin, Source, SourceKind
from p2pmods.store.types import SavedResponse
from tests.store.opening import open_store
from tests.store.samples import PROOF, UPSTREAM, WIDGET, content_of, key, put, put_all

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.store.store import Store

UNPROVEN = ModuleVersion("example.com/unproven", "v0.1.0")
REMOVED = ModuleVersion("example.com/removed", "v0.1.0")
LATER = ModuleVersion("example.com/later", "v0.1.0")
POISONED = ModuleVersion("example.com/poisoned", "v0.1.0")
PEER = Source(SourceKind.PEER, "abcdef", 9.0)


def fill(store: Store) -> None:
    put_all(store)
    for kind in ("mod", "zip"):
        store.add_evidence(key(kind), PROOF)
    store.add_evidence(key("zip"), Pin("/home/ann/go.sum"))
    for module in (UNPROVEN, REMOVED, POISONED):
        put_all(store, module)
    store.remove(REMOVED)
    store.poison(key("zip", POISONED), "conflicting hashes")
    store.refuse(key("zip"), PEER, "no zip")
    store.alarms.raise_alarm("a", "look at this", "folder")
    store.alarms.raise_alarm("b", "and this")
    store.alarms.acknowledge([alarm for alarm in store.alarms.all() if alarm.id == "b"])


def delete_index(data: Path) -> None:
    for path in data.glob("index.sqlite*"):
        path.unlink()


def zero_index(data: Path) -> None:
    (data / "index.sqlite").write_bytes(bytes((data / "index.sqlite").stat().st_size))


def truncate_index(data: Path) -> None:
    os.truncate(data / "index.sqlite", 5000)


@pytest.mark.parametrize("corrupt", [delete_index, zero_index, truncate_index])
async def test_files_evidence_marks_and_alarms_survive_the_loss_of_the_index(
    data: Path, corrupt: Callable[[Path], None]
) -> None:
    store = open_store(data)
    fill(store)
    store.close()
    corrupt(data)
    reopened = open_store(data)
    assert [stored_file.version for stored_file in reopened.versions(WIDGET.path)] == ["v1.2.3"]
    for kind in FileKind:
        stored = await reopened.get(FileKey(WIDGET, kind))
        assert stored is not None
        assert stored.source == UPSTREAM
        assert stored.proven == (kind is not FileKind.INFO)
    zipped = reopened.get_nowait(key("zip"))
    assert zipped is not None
    assert set(zipped.evidence) == {PROOF, Pin("/home/ann/go.sum"), FromUpstream("mirror.example")}
    unproven = await reopened.get(key("zip", UNPROVEN))
    assert unproven is not None
    assert not unproven.proven
    with pytest.raises(VersionRefused, match="p2pmods rm"):
        reopened.get_nowait(key("mod", REMOVED))
    with pytest.raises(VersionRefused, match="conflicting hashes"):
        reopened.get_nowait(key("mod", POISONED))
    assert [(alarm.id, alarm.evidence, alarm.acknowledged) for alarm in reopened.alarms.all()] == [
        (f"poisoned:{POISONED}", None, False),
        ("a", "folder", False),
        ("b", None, True),
    ]
    assert [refusal.source for refusal in reopened.side_tables.refusals(WIDGET)] == [PEER]
    reopened.close()


async def test_logged_evidence_does_not_apply_to_a_modified_file(data: Path) -> None:
    store = open_store(data)
    stored = put(store, key("zip"), proven=True)
    store.close()
    delete_index(data)
    stored.path.write_bytes(content_of(key("zip"), "evil"))
    reopened = open_store(data)
    assert await reopened.get(key("zip")) is None
    reopened.close()


async def test_files_are_rechecked_and_unproven_without_index_and_log(data: Path) -> None:
    store = open_store(data)
    put_all(store)
    store.add_evidence(key("zip"), PROOF)
    store.close()
    delete_index(data)
    (data / "audit.jsonl").unlink()
    reopened = open_store(data)
    for kind in FileKind:
        stored = await reopened.get(FileKey(WIDGET, kind))
        assert stored is not None
        assert not stored.proven
    assert reopened.unproven_due(5) == [WIDGET]
    reopened.close()


async def test_rebuild_skips_truncated_and_malformed_log_lines(data: Path) -> None:
    store = open_store(data)
    put(store, key("zip"), proven=True)
    store.close()
    with (data / "audit.jsonl").open("ab") as log:
        log.write(b'[]\n{"event":"entered"}\n{"event":"removed","at":1,"path":"UP","version":"x"}\n')
        # The last line is incomplete.
        log.write(b'{"at": "x", "event": 5}\n\xff\xfe\n' + b"[" * 100_000 + b'\n{"at": 1, "eve')
    store = open_store(data)
    put(store, key("mod"), proven=True)
    store.close()
    delete_index(data)
    reopened = open_store(data)
    for kind in ("zip", "mod"):
        stored = await reopened.get(key(kind))
        assert stored is not None
        assert stored.proven
    reopened.close()


def test_log_has_one_line_per_committed_or_refused_file(store: Store, data: Path) -> None:
    fill(store)
    lines = [json.loads(line) for line in (data / "audit.jsonl").read_text().splitlines()]
    entered = [line for line in lines if line["event"] == "entered"]
    assert len(entered) == 12
    assert entered[2]["path"] == WIDGET.path
    assert entered[2]["source"] == {"kind": "upstream", "id": "mirror.example", "at": 1000.0}
    assert [line["reason"] for line in lines if line["event"] == "refused"] == ["no zip"]


def test_saved_responses_and_highest_version_survive_a_restart(data: Path) -> None:
    store = open_store(data)
    store.upstream_lists.save_response(WIDGET.path, "list", SavedResponse(b"v1.0.0\n", UPSTREAM))
    store.upstream_lists.save_response(WIDGET.path, "list", SavedResponse(b"v1.0.0\nv1.1.0\n", UPSTREAM))
    store.record_versions(WIDGET.path, ["v1.0.0", "v1.1.0"])
    store.close()
    reopened = open_store(data)
    assert reopened.upstream_lists.load_response(WIDGET.path, "list") == SavedResponse(b"v1.0.0\nv1.1.0\n", UPSTREAM)
    assert reopened.upstream_lists.load_response(WIDGET.path, "@latest") is None
    assert reopened.upstream_lists.highest(WIDGET.path) == "v1.1.0"
    assert reopened.upstream_lists.highest("example.com/other") is None
    reopened.close()


FLIPS = st.lists(st.tuples(st.floats(0, 1, exclude_max=True), st.integers(0, 255)), min_size=1, max_size=40)


@pytest.fixture(scope="module")
def filled(tmp_path_factory: pytest.TempPathFactory) -> Path:
    data = tmp_path_factory.mktemp("filled") / "data"
    store = open_store(data)
    fill(store)
    store.upstream_lists.save_response(WIDGET.path, "list", SavedResponse(b"v1.2.3\n", UPSTREAM))
    store.close()
    return data


def flip(path: Path, flips: list[tuple[float, int]]) -> None:
    data = bytearray(path.read_bytes())
    for where, value in flips:
        data[int(where * len(data))] = value
    path.write_bytes(data)


async def assert_store_is_consistent(store: Store) -> None:
    """Assert that stored files are intact, that none gains a proof it did not have, and that marks persist."""
    for module in (WIDGET, UNPROVEN):
        for kind in FileKind:
            file = FileKey(module, kind)
            stored = await store.get(file)
            assert stored is not None
            with os.fdopen(store.open_file(stored), "rb") as stream:
                assert stream.read() == content_of(file)
            assert stored.proven <= (module == WIDGET)
    with pytest.raises(VersionRefused, match="p2pmods rm"):
        await store.get(key("mod", REMOVED))
    with pytest.raises(VersionRefused, match="quarantined"):
        await store.get(key("mod", POISONED))
    assert store.upstream_lists.load_response(WIDGET.path, "list") in (None, SavedResponse(b"v1.2.3\n", UPSTREAM))
    assert store.upstream_lists.highest(WIDGET.path) is None
    assert store.side_tables.refusals(WIDGET) is not None
    assert store.unproven_due(100, lambda path: path == UNPROVEN.path) == [UNPROVEN]
    assert store.counts.statistics().disk_error is None


def copy(source: Path, target: Path) -> None:
    """Copy a data directory, using hard links so that the files keep the inodes in their fingerprints."""
    for path in source.rglob("*"):
        destination = target / path.relative_to(source)
        if path.is_dir():
            destination.mkdir(parents=True)
        elif path.name.startswith("index"):
            destination.write_bytes(path.read_bytes())
        else:
            os.link(path, destination)


@pytest.mark.slow
@settings(max_examples=60, deadline=None, suppress_health_check=list(HealthCheck))
@given(flips=FLIPS)
@example(flips=[(0.026668201155644947, 128)])  # invalid UTF-8 in the schema
def test_flipped_bytes_in_the_index_do_no_harm(filled: Path, flips: list[tuple[float, int]]) -> None:
    import trio

    with tempfile.TemporaryDirectory(dir=filled.parent) as name:
        data = Path(name) / "data"
        data.mkdir()
        copy(filled, data)
        (data / "audit.jsonl").unlink()  # The log is written to, so it must not be a hard link.
        (data / "audit.jsonl").write_bytes((filled / "audit.jsonl").read_bytes())
        flip(data / "index.sqlite", flips)
        store = open_store(data)
        try:
            trio.run(assert_store_is_consistent, store)
        finally:
            store.close()


@pytest.mark.parametrize(
    "flip",
    [
        "files SET h1 = replace(h1, 'h1:', 'h1;')",
        "marks SET version = 'v0.1.1'",
        "answers SET body = CAST('v1.2.2' AS BLOB)",
        "highest SET version = 'v1.2.7'",
    ],
)
async def test_a_flipped_bit_inside_a_value_is_noticed(data: Path, flip: str) -> None:
    store = open_store(data)
    fill(store)
    response = SavedResponse(b"v1.2.3", UPSTREAM)
    store.upstream_lists.save_response(WIDGET.path, "list", response)
    store.record_versions(WIDGET.path, ["v1.2.3"])
    before = await store.get(key("zip"))
    assert store._core.database.write(lambda connection: connection.execute(f"UPDATE {flip}").rowcount)
    store.close()
    reopened = open_store(data)
    after = await reopened.get(key("zip"))
    assert before is not None
    assert after is not None
    assert after.h1 == before.h1
    with pytest.raises(VersionRefused, match="quarantined"):
        reopened.get_nowait(key("mod", POISONED))
    assert reopened.upstream_lists.load_response(WIDGET.path, "list") in (None, response)
    assert reopened.upstream_lists.highest(WIDGET.path) in (None, "v1.2.3")
    reopened.close()


@pytest.mark.parametrize(
    "damage",
    [
        "files SET kind = 'nod' WHERE kind = 'mod'",
        "files SET kind = CAST(kind AS BLOB) WHERE kind = 'mod'",
        "files SET version = CAST(version AS BLOB) WHERE kind = 'mod'",
        "files SET path = CAST(path AS BLOB)",
        "files SET path = '!' || path WHERE kind = 'zip'",
        "refusals SET version = 'w1.2.3'",
        "answers SET body = CAST(body AS TEXT)",
    ],
)
async def test_a_value_that_cannot_be_decoded_rebuilds_the_index(store: Store, data: Path, damage: str) -> None:
    fill(store)
    store.upstream_lists.save_response(WIDGET.path, "list", SavedResponse(b"v1.2.3\n", UPSTREAM))
    assert store._core.database.write(lambda connection: connection.execute(f"UPDATE {damage}").rowcount)
    assert WIDGET in [stored_file.key.module for stored_file in store._core.rows.evictable_zips(None, 10)]
    assert [refusal.key for refusal in store._core.side_tables.all_refusals()] == [key("zip")]
    await assert_store_is_consistent(store)
    assert (data / "index.sqlite.damaged").exists()


async def test_index_corrupted_while_open_is_rebuilt(data: Path) -> None:
    store = open_store(data)
    fill(store)
    store._core.database.write(lambda connection: connection.execute("UPDATE files SET sha256 = 'x' || sha256"))
    await assert_store_is_consistent(store)
    assert (data / "index.sqlite.damaged").exists()
    store.close()


@pytest.mark.slow
def test_index_can_be_rebuilt_from_a_rotated_log(store: Store, data: Path) -> None:
    fill(store)
    for _ in range(5000):
        store._core.audit.refused(key("zip"), UPSTREAM, "noise")
    private = FileKey(ModuleVersion("corp.example/lib", "v1.2.0"), FileKind.ZIP)
    for node in ("ann", "bob", "ann"):
        store.log_upload(private, node)
    receivers = store.audit.receivers(private.module)
    assert list(receivers) == ["ann", "bob"]
    before = (data / "audit.jsonl").stat().st_size
    assert not store.rotate_log()  # The log is too small to rotate.
    assert rotate_audit(store._core, min_size=0)
    assert (data / "audit.jsonl").stat().st_size < before / 50
    assert (data / "audit.old.jsonl").stat().st_size == before
    assert store.audit.receivers(private.module) == receivers
    put_all(store, LATER)
    modules = (WIDGET, UNPROVEN, REMOVED, POISONED, LATER)

    def snapshot(store: Store) -> list[object]:
        stored_file = [
            replace(file, fingerprint="") for page in store.pages() for file in page if not file.synthesized
        ]
        marks = [(mark.module, mark.state, mark.reason) for module in modules for mark in store.marks(module)]
        refusals = [
            (refusal.key, refusal.reason) for module in modules for refusal in store.side_tables.refusals(module)
        ]
        return [
            stored_file,
            marks,
            refusals,
            [(alarm.id, alarm.text, alarm.acknowledged) for alarm in store.alarms.all()],
        ]

    expected = snapshot(store)
    store.close()
    (data / "index.sqlite").unlink()
    reopened = open_store(data)
    assert snapshot(reopened) == expected
    reopened.close()


def test_entries_written_during_rotation_are_kept(store: Store, data: Path) -> None:
    for _ in range(100):
        store._core.audit.refused(key("zip"), UPSTREAM, "noise")
    end = store._core.audit.size()
    store.remove(WIDGET)
    fresh = data / "tmp" / "fresh"
    descriptor = fs.create(fresh)
    store._core.audit.replace_with(fresh, descriptor, end)
    os.close(descriptor)
    assert [entry["event"] for entry in read_audit(data / "audit.jsonl")] == ["removed"]
