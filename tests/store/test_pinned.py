"""Files for which only a go.sum vouches: bounded, and each under the name that it was asked for."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from p2pmods.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.limits import StoreLimits
from p2pmods.trust.evidence import Pin, Source, SourceKind
from p2pmods.trust.files import Statement, VerifiedFile, admit, check_mod

if TYPE_CHECKING:
    from p2pmods.store.store import Store


def go_mod(path: str, data: bytes) -> VerifiedFile:
    checked = check_mod(FileKey(ModuleVersion(path, "v1.0.0"), FileKind.MOD), data)
    assert checked.h1 is not None
    return admit(checked, Source(SourceKind.PEER, "ann", 0), [Statement(checked.h1, Pin("go.sum"))])


def test_two_forks_with_one_go_mod_keep_their_names(store: Store) -> None:
    files, data = store.pinned, b"module a.example/m\n"
    for path in ("a.example/m", "fork.example/m"):
        verified = go_mod(path, data)
        assert verified.file.h1 is not None
        files.keep(verified, data)
        found = files.find(verified.key, verified.file.h1)
        assert found is not None
        assert found.key == verified.key


@pytest.mark.limits(store=StoreLimits(pinned_bytes=50))
def test_the_oldest_files_make_room(store: Store) -> None:
    for i in range(5):
        data = b"module a.example/m%d\n" % i
        store.pinned.keep(go_mod(f"a.example/m{i}", data), data)
    kept = list((store.modules.parent / "pinned").iterdir())
    assert 1 <= len(kept) < 5
    assert sum(path.stat().st_size for path in kept) <= 50


def test_an_older_index_learns_who_gave_a_file(store: Store) -> None:
    store._core.database.write(lambda connection: connection.execute("DROP TABLE pinned"))
    data = b"module a.example/m\n"
    given = go_mod("a.example/m", data)
    assert store.pinned.of(given.key.module) == []
    for _ in range(2):
        store.pinned.keep(given, data)
    [kept] = store.pinned.of(given.key.module)
    assert store.pinned.modules() == {given.key.module}
    assert given.file.h1 is not None
    store.pinned.give_way(given.key, given.file.h1)
    assert store.pinned.modules() == set(), "kept for others"
    assert (kept.key, kept.source, kept.size) == (given.key, given.source, len(data))
    kept.path.unlink()
    assert store.pinned.of(given.key.module) == [], "it made room for others"
