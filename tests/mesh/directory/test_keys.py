"""The names and keys under which the directory indexes files."""

from __future__ import annotations

import pytest

from p2pmods.base.errors import P2pmodsError
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.mesh.directory.keys import directory_name, key_of_file, key_of_name
from tests.world import SWARM, WIDGET


def test_metadata_files_share_a_name_and_the_zip_has_its_own() -> None:
    names = {kind: directory_name(FileKey(WIDGET, kind)) for kind in FileKind}
    assert names[FileKind.ZIP] == "example.org/acme/widget@v1.0.0"
    assert names[FileKind.MOD] == names[FileKind.INFO] == "example.org/acme/widget@v1.0.0/go.mod"


@pytest.mark.parametrize("kind", list(FileKind))
def test_key_of_name_matches_key_of_file(kind: FileKind) -> None:
    key = FileKey(WIDGET, kind)
    assert key_of_name(SWARM, directory_name(key)) == key_of_file(SWARM, key)
    assert len(key_of_file(SWARM, key)) == 16


def test_zip_key_equals_claim_key() -> None:
    assert key_of_file(SWARM, FileKey(WIDGET, FileKind.ZIP)) == SWARM.object_key(WIDGET)


@pytest.mark.parametrize(
    "name",
    ["", "@", "/go.mod", "example.org/a", "example.org/a@", "@v1.0.0", "../a@v1.0.0", "example.org/a@latest",
     "example.org/a@v1.0.0/go.mod/go.mod", "example.org/a\0@v1.0.0", "a" * 512 + "@v1", "example.org/a@v2.0.0"],
)  # fmt: skip
def test_invalid_name_has_no_key(name: str) -> None:
    with pytest.raises(P2pmodsError):
        key_of_name(SWARM, name)
