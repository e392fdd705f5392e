"""Pinned files are limited in total size, and are returned under the key that they were requested with."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.trust.evidence import Pin, Source, SourceKind
from p2pmods.store.trust.file_verification import ExpectedHash, VerifiedFile, admit, check_mod

if TYPE_CHECKING:
    from p2pmods.store.store import Store


def go_mod(path: str, data: bytes) -> VerifiedFile:
    checked = check_mod(FileKey(ModuleVersion(path, "v1.0.0"), FileKind.MOD), data)
    assert checked.h1 is not None
    return admit(checked, Source(SourceKind.PEER, "ann", 0), [ExpectedHash(checked.h1, Pin("go.sum"))])


def test_forks_with_identical_go_mod_keep_their_own_keys(store: Store) -> None:
    files, data = store.pinned, b"module a.example/m\n"
    for path in ("a.example/m", "fork.example/m"):
        verified = go_mod(path, data)
        assert verified.file.h1 is not None
        files.save(verified, data)
        found = files.find(verified.key, verified.file.h1)
        assert found is not None
        assert found.key == verified.key


def test_index_from_an_older_release_gains_the_pinned_table(store: Store) -> None:
    store._core.database.write(lambda connection: connection.execute("DROP TABLE pinned"))
    data = b"module a.example/m\n"
    verified = go_mod("a.example/m", data)
    assert store.pinned.files_for(verified.key.module) == []
    for _ in range(2):
        store.pinned.save(verified, data)
    [pinned] = store.pinned.files_for(verified.key.module)
    assert store.pinned.requested() == [verified.key]
    assert verified.file.h1 is not None
    store.pinned.mark_expendable(verified.key, verified.file.h1)
    assert store.pinned.requested() == [], "no local build requested it"
    assert (pinned.key, pinned.source, pinned.size) == (verified.key, verified.source, len(data))
    pinned.path.unlink()
    assert store.pinned.files_for(verified.key.module) == [], "the file was evicted"
