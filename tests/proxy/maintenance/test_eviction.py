"""Eviction counts on another copy of a file only where that copy would have the same content."""

from __future__ import annotations

from contextlib import closing

import pytest

from p2pmods.proxy.maintenance.eviction import Eviction
from p2pmods.store.deletion_rule import Backup, Interest, Shortage
from p2pmods.store.trust.evidence import Source, SourceKind
from tests.store.opening import open_store
from tests.store.samples import content_of, key, put, verified

ZIP = key("zip")


async def confirm_all(files):
    return files


@pytest.mark.parametrize(
    ("source", "state", "if_unneeded", "if_needed"),
    [
        (SourceKind.UPSTREAM, "verified", Backup.UPSTREAM, Backup.UPSTREAM),
        (SourceKind.VCS, "verified", Backup.UPSTREAM, Backup.UPSTREAM),
        (SourceKind.UPSTREAM, "unverified", Backup.UPSTREAM, Backup.UPSTREAM_CONTENT),
        (SourceKind.VCS, "unverified", Backup.NONE, Backup.TEAM),
        (SourceKind.UPSTREAM, "vanished", Backup.NONE, Backup.TEAM),
    ],
)
def test_backup_depends_on_the_source_and_on_the_need(tmp_path, source, state, if_unneeded, if_needed):
    content = content_of(ZIP)
    file = verified(ZIP, content, proven=state == "verified", source=Source(source, "origin.example", 1000.0))
    backups = dict.fromkeys(set(Backup) - {Backup.NONE}, confirm_all)
    with closing(open_store(tmp_path / "data")) as store:
        store.commit(file, content)
        if state == "vanished":
            store.vanished.add([str(ZIP)])
        for needed, expected in ((), if_unneeded), ({str(ZIP)}, if_needed):
            eviction = Eviction(store, lambda needed=needed: Interest({}, needed, ()), backups, has_bucket=False)
            assert [candidate.backup for candidate in eviction.files] == [expected]


@pytest.mark.parametrize("is_same_content", [False, True])
def test_bucket_is_a_backup_only_of_the_content_that_was_uploaded(tmp_path, monkeypatch, is_same_content):
    uploaded = verified(ZIP, content_of(ZIP, "" if is_same_content else "other")).file.h1
    with closing(open_store(tmp_path / "data")) as store:
        stored = put(store, ZIP)
        monkeypatch.setattr(store.bucket_queue, "upload_states", lambda: {(str(ZIP), uploaded): True})
        [file] = Eviction(store, lambda: Interest({}, (), ()), {Backup.BUCKET: confirm_all}, has_bucket=True).files
    assert (file.h1, file.backup) == (stored.h1, Backup.BUCKET if is_same_content else Backup.NONE)


@pytest.mark.parametrize(
    ("source", "is_verified", "deleted_if"),
    [
        (SourceKind.UPSTREAM, True, {"never needed", "released"}),
        (SourceKind.UPSTREAM, False, {"never needed"}),
        (SourceKind.VCS, False, set()),
    ],
)
async def test_without_requests_only_unwanted_files_from_a_proxy_go(tmp_path, source, is_verified, deleted_if):
    interests = {
        "never needed": Interest({}, (), ()),
        "released": Interest({}, (), {str(ZIP)}),
        "needed": Interest({}, {str(ZIP)}, ()),
    }
    content = content_of(ZIP)
    shortage = Shortage(wished=1000, ample=1000, needed=1000, overflow=1000)
    with closing(open_store(tmp_path / "data")) as store:
        store.commit(
            verified(ZIP, content, proven=is_verified, source=Source(source, "origin.example", 1.0)), content
        )
        for name, interest in interests.items():
            eviction = Eviction(store, lambda interest=interest: interest, {}, has_bucket=False)
            assert bool(await eviction.choose_without_requests(shortage)) is (name in deleted_if), name
