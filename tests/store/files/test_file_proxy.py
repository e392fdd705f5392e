"""The store works as `GOPROXY=file://DATA/modules` while no node is running."""

from __future__ import annotations

import os
import shutil
import subprocess
from typing import TYPE_CHECKING

import pytest

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from tests.store.opening import open_store
from tests.store.samples import WIDGET, content_of, key, put, put_all

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.store.store import Store

NEWER = ModuleVersion(WIDGET.path, "v1.3.0")
PSEUDO = ModuleVersion(WIDGET.path, "v0.0.0-20240102030405-0123456789ab")


def listed(store: Store) -> str | None:
    path = store.modules / "example.com/acme/widget/@v/list"
    return path.read_text() if path.exists() else None


def info(store: Store, module: ModuleVersion) -> Path:
    return store.modules / key("info", module).url_path


def test_version_is_listed_once_it_is_complete(store: Store) -> None:
    put(store, key("info"))
    put(store, key("mod"))
    assert listed(store) is None
    put(store, key("zip"))
    assert listed(store) == "v1.2.3\n"
    put_all(store, NEWER)
    assert listed(store) == "v1.2.3\nv1.3.0\n"
    store.remove(WIDGET)
    assert listed(store) == "v1.3.0\n"


@pytest.mark.parametrize("rows_per_read", range(1, 8))
def test_list_is_complete_however_its_rows_are_read(
    store: Store, monkeypatch: pytest.MonkeyPatch, rows_per_read: int
) -> None:
    monkeypatch.setattr("p2pmods.store.index.files_table.ROWS_PER_READ", rows_per_read)
    put_all(store)
    put_all(store, NEWER)
    assert listed(store) == "v1.2.3\nv1.3.0\n"
    assert len(store.file_rows.files_for_path(WIDGET.path)) == 6


def test_pseudo_versions_are_listed_only_when_there_is_no_tag(store: Store) -> None:
    put_all(store, PSEUDO)
    assert listed(store) == f"{PSEUDO.version}\n"
    put_all(store, WIDGET)
    assert listed(store) == "v1.2.3\n"


def test_there_is_no_list_while_the_highest_version_ever_seen_is_missing(store: Store) -> None:
    put_all(store)
    store.record_versions(WIDGET.path, ["v1.0.0", "v1.3.0", "v2.0.0-rc.1+incompatible"])
    assert store.upstream_lists.highest(WIDGET.path) == "v1.3.0"
    assert listed(store) is None  # Otherwise `go get widget@latest` would downgrade to v1.2.3.
    put_all(store, NEWER)
    assert listed(store) == "v1.2.3\nv1.3.0\n"
    store.record_versions(WIDGET.path, ["v1.0.0"])
    assert store.upstream_lists.highest(WIDGET.path) == "v1.3.0"


@pytest.mark.parametrize("module", [WIDGET, PSEUDO])
def test_missing_info_is_synthesized_for_file_readers_only(store: Store, module: ModuleVersion) -> None:
    put(store, key("mod", module))
    put(store, key("zip", module))
    assert f'"Version":"{module.version}"' in info(store, module).read_text()
    assert store.get_nowait(key("info", module)) is None
    assert store.indexed_copies(key("info", module)) == []
    assert not store.versions(module.path)[0].info
    assert store.counts.statistics().files == 2


def test_real_info_replaces_a_synthesized_one(store: Store, data: Path) -> None:
    put(store, key("mod"))
    put(store, key("zip"))
    put(store, key("info"))
    assert info(store, WIDGET).read_bytes() == content_of(key("info"))
    assert store.get_nowait(key("info")) is not None
    put_all(store, NEWER)
    assert info(store, WIDGET).read_bytes() == content_of(key("info"))
    assert not list((data / "quarantine").iterdir())


async def test_synthesized_info_is_deleted_when_its_zip_disappears(store: Store) -> None:
    put(store, key("mod"))
    put(store, key("zip"))
    (store.modules / key("zip").url_path).unlink()
    assert await store.get(key("zip")) is None
    assert not info(store, WIDGET).exists()


def test_remove_deletes_the_synthesized_info(store: Store) -> None:
    put(store, key("mod"))
    put(store, key("zip"))
    store.remove(WIDGET)
    assert not info(store, WIDGET).exists()


async def test_synthesized_info_is_recognized_after_an_index_rebuild(store: Store, data: Path) -> None:
    for module in (WIDGET, PSEUDO):
        put(store, key("mod", module))
        put(store, key("zip", module))
    store.close()
    (data / "index.sqlite").unlink()
    (data / "audit.jsonl").unlink()
    (data / "index.sqlite").write_bytes(b"nonsense")
    reopened = open_store(data)
    for module in (WIDGET, PSEUDO):
        assert await reopened.get(key("info", module)) is None
        assert info(reopened, module).exists()
        assert await reopened.get(key("zip", module)) is not None
    reopened.close()


@pytest.mark.go
def test_the_go_command_builds_from_the_store_with_no_node_running(store: Store, tmp_path: Path) -> None:
    go = shutil.which("go")
    if go is None:
        pytest.skip("no go command")
    upper = ModuleVersion("example.com/Acme/Gadget", "v0.1.0")
    for module in (WIDGET, upper):
        put(store, FileKey(module, FileKind.MOD))  # The .info is synthesized.
        put(store, FileKey(module, FileKind.ZIP))
    store.close()
    work = tmp_path / "work"
    work.mkdir()
    (work / "go.mod").write_text("module example.com/me\n\ngo 1.20\n")
    imports = '\t_ "example.com/Acme/Gadget"\n\t_ "example.com/acme/widget"\n'
    (work / "main.go").write_text(f"package main\n\nimport (\n{imports})\n\nfunc main() {{}}\n")
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(tmp_path),
        "GOPATH": str(tmp_path / "gopath"),
        "GOCACHE": str(tmp_path / "gocache"),
        "GOPROXY": store.modules.as_uri(),
        "GOSUMDB": "off",
        "GOENV": "off",
        "GOFLAGS": "-modcacherw",
        "GOTOOLCHAIN": "local",
    }
    for command in (
        ["mod", "tidy"],
        ["list", "-m", "-versions", WIDGET.path],
        ["mod", "download", f"{WIDGET.path}@v1.2.3"],
    ):
        done = subprocess.run([go, *command], cwd=work, env=environment, capture_output=True, text=True, timeout=120)
        assert done.returncode == 0, done.stderr
    assert "example.com/acme/widget v1.2.3" in (work / "go.mod").read_text()
