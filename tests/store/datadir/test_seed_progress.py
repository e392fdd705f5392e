"""A seed's copy queue survives a restart, and a corrupt file loses only the queue."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

import pytest

from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.datadir.seed_progress import SeedFile

if TYPE_CHECKING:
    from pathlib import Path

ENTRIES = [
    (FileKey(ModuleVersion("example.org/a", "v1.0.0"), FileKind.ZIP), 1.5e9),
    (FileKey(ModuleVersion("example.org/B", "v2.0.0+incompatible"), FileKind.MOD), 1.6e9),
]
GOOD = {"copied": 3, "waiting": [["example.org/a", "v1.0.0", "zip", 1.5e9]]}


@pytest.fixture
def file(tmp_path: Path) -> SeedFile:
    (tmp_path / "tmp").mkdir()
    return SeedFile(tmp_path)


def test_queue_round_trips(file: SeedFile) -> None:
    assert file.read() == (0, [])
    file.write(7, ENTRIES)
    file.write(8, ENTRIES)
    assert file.read() == (8, ENTRIES)
    file.state.path.write_text(json.dumps(GOOD))
    assert file.read() == (3, ENTRIES[:1])


@pytest.mark.parametrize(
    "text",
    [
        "",
        "[]",
        "null",
        "{}",
        '{"copied": 3}',
        "\ufffd",
        "[" * 100_000,
        json.dumps({**GOOD, "copied": -1}),
        json.dumps({**GOOD, "copied": "3"}),
        json.dumps({**GOOD, "waiting": {}} | {"waiting": 4}),
        json.dumps({**GOOD, "waiting": [["example.org/a", "v1.0.0", "info", 1.5e9]]}),
        json.dumps({**GOOD, "waiting": [["example.org/a", "v1.0.0", "zip", "now"]]}),
        json.dumps({**GOOD, "waiting": [["example.org/../a", "v1.0.0", "zip", 1.5e9]]}),
        json.dumps({**GOOD, "waiting": [["example.org/a", "../../v1", "zip", 1.5e9]]}),
        json.dumps({**GOOD, "waiting": [["example.org/a", "v1.0.0"]]}),
        json.dumps({**GOOD, "waiting": ["x"]}),
    ],
)
def test_corrupt_file_is_read_as_empty(file: SeedFile, text: str) -> None:
    file.state.path.write_text(text, "utf-8")
    assert file.read() == (0, [])


def test_oversized_file_is_read_as_empty(file: SeedFile) -> None:
    file.state.path.write_text(" " * DeclaredFile.SEED.limit + json.dumps(GOOD))
    assert file.read() == (0, [])


def test_failed_write_stays_pending(file: SeedFile) -> None:
    file.state.path.mkdir()
    file.write(1, ENTRIES)
    file.state.path.rmdir()
    assert file.state.flush() is None
    assert file.read() == (1, ENTRIES)
