"""Sample files for the store's tests, built through the real checks in `p2pmods.store.trust`."""

from __future__ import annotations

import io
import json
import os
import zipfile
from dataclasses import replace
from typing import TYPE_CHECKING

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.store.datadir import fs
from p2pmods.store.trust.evidence import Source, SourceKind, SumdbProof
from p2pmods.store.trust.file_verification import ExpectedHash, VerifiedFile, admit, check_info, check_mod, check_zip

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.store.store import Store
    from p2pmods.store.types import StoredFile

WIDGET = ModuleVersion("example.com/acme/widget", "v1.2.3")
UPSTREAM = Source(SourceKind.UPSTREAM, "mirror.example", 1000.0)
PROOF = SumdbProof("sum.example", 7, 99)


def key(kind: str, module: ModuleVersion = WIDGET) -> FileKey:
    return FileKey(module, FileKind(kind))


def content_of(file: FileKey, note: str = "") -> bytes:
    """Return valid contents for `file`. A different `note` gives different contents."""
    module = file.module
    match file.kind:
        case FileKind.INFO:
            return f'{{"Version":"{module.version}","Time":"2024-02-0{len(note) + 1}T03:04:05Z"}}'.encode()
        case FileKind.MOD:
            return f"module {module.path}\n\n// {note}\n".encode()
        case FileKind.ZIP:
            return zip_of(module, {"go.mod": f"module {module.path}\n", "widget.go": f"package widget // {note}\n"})


def zip_of(module: ModuleVersion, files: dict[str, str]) -> bytes:
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, text in files.items():
            info = zipfile.ZipInfo(f"{module.path}@{module.version}/{name}")
            info.compress_type = zipfile.ZIP_DEFLATED
            info.create_system = 0
            info.external_attr = 0
            archive.writestr(info, text)
    return out.getvalue()


def verified(file: FileKey, data: bytes, *, proven: bool = False, source: Source = UPSTREAM) -> VerifiedFile:
    match file.kind:
        case FileKind.INFO:
            checked = check_info(file, data)
        case FileKind.MOD:
            checked = check_mod(file, data)
        case FileKind.ZIP:
            checked = check_zip(
                file, len(data), lambda offset, length: data[offset : offset + length], untrusted=True
            )
    statements = [ExpectedHash(checked.h1, PROOF)] if proven and checked.h1 else []
    return admit(checked, source, statements)


def put(store: Store, file: FileKey, *, note: str = "", proven: bool = False) -> StoredFile:
    """Commit one file as a download would: a zip through a temporary file, and metadata from memory."""
    data = content_of(file, note)
    if file.kind is not FileKind.ZIP:
        return store.commit(verified(file, data, proven=proven), data)
    with store.temp() as temp:
        temp.write(data[:100])
        temp.write(data[100:])
        temp.sync()
        return store.commit(verified(file, data, proven=proven), temp)


def put_all(store: Store, module: ModuleVersion = WIDGET, *, proven: bool = False) -> None:
    for kind in FileKind:
        put(store, FileKey(module, kind), proven=proven)


def flip_bit(store: Store, file: FileKey) -> None:
    """Flip one bit without changing the recorded fingerprint, as bit rot would."""
    row = store._core.rows.get(file)
    assert row is not None
    data = bytearray(row.path.read_bytes())
    data[len(data) // 2] ^= 0x10
    row.path.write_bytes(data)
    store._core.rows.put(replace(row, fingerprint=fs.fingerprint(row.path.lstat())))
    assert store.get_nowait(file) is not None or row.synthesized


def read(store: Store, file: FileKey) -> bytes:
    stored = store.get_nowait(file)
    assert stored is not None
    descriptor = store.open_file(stored)
    with os.fdopen(descriptor, "rb") as stream:
        return stream.read()


def audit(data: Path) -> list[dict[str, object]]:
    return [json.loads(line) for line in (data / "audit.jsonl").read_text().splitlines()]
