"""Create the zip of a module version, with the same contents as the `go` command would give it."""

from __future__ import annotations

import io
import tempfile
import zipfile
from contextlib import contextmanager
from typing import IO, TYPE_CHECKING, Final

from p2pmods.base.errors import InvalidPath, InvalidVersion, UserError, ZipRefused, ZipTooLarge, printable
from p2pmods.go.gomod import semver
from p2pmods.go.gomod.modfile import MAX_GO_MOD, ModFile, parse_go_mod
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.gomod.paths import split_path_version
from p2pmods.go.gomod.semver import is_pseudo_version
from p2pmods.go.gomod.zipcheck import MAX_UNPACKED
from p2pmods.go.gomod.zipfiles import choose_files

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.cli.modules.source_tree import ModuleTree
    from p2pmods.go.gomod.zipfiles import SourceFile

CHUNK_SIZE: Final = 256 << 10  # Bytes that are compressed at a time.
_GO_MOD: Final = b"go.mod"


@contextmanager
def module_zip(tree: ModuleTree, version: str) -> Iterator[tuple[ModuleVersion, IO[bytes]]]:
    """Yield the module version and its zip, as an open temporary file. Raises UserError if `go` would reject it."""
    text = _read_go_mod(tree)
    try:
        mod = parse_go_mod(text)
        module = _module_version(mod, version)
        if is_pseudo_version(version):
            tree.check_pseudo_version(module.path, version)
        chosen = choose_files(tree.files, mod.go)
        with tempfile.TemporaryFile() as file:
            _write(file, module, tree, chosen, text)
            file.seek(0)
            yield module, file
    except ZipRefused as error:
        raise UserError(f"cannot create the module zip: {error.reason}") from error


def _read_go_mod(tree: ModuleTree) -> bytes:
    found = next((file for file in tree.files if file.name == _GO_MOD and file.is_regular), None)
    if found is None:
        raise UserError(
            "no go.mod file found\nhint: specify the module's directory, or create a go.mod with `go mod init PATH`"
        )
    if found.size > MAX_GO_MOD:
        raise UserError(f"go.mod is too large: {found.size} bytes, but Go allows at most {MAX_GO_MOD}")
    return tree.read_go_mod()


def _module_version(mod: ModFile, version: str) -> ModuleVersion:
    try:
        return ModuleVersion(mod.module_path, version)
    except InvalidPath as error:
        raise UserError(
            f"invalid module directive in go.mod: {error}\nhint: use a path such as git.example.com/team/lib"
        ) from error
    except InvalidVersion as error:
        advice = "use a version such as v1.2.3"
        if semver.is_valid(version):
            major, (_, suffix) = semver.major(version), split_path_version(mod.module_path) or ("", "")
            needs_suffix = not suffix and major not in ("v0", "v1") and not semver.build(version)
            advice = f"add /{major} to the module path in go.mod" if needs_suffix else ""
        raise UserError(str(error), hint=advice) from error


def _write(file: IO[bytes], module: ModuleVersion, tree: ModuleTree, chosen: list[SourceFile], mod: bytes) -> None:
    missing = {source.name for source in chosen}
    remaining = MAX_UNPACKED  # Check the limit again, because `git archive` may change file sizes.
    with zipfile.ZipFile(file, "w") as archive:
        for name, size, content in tree.contents():
            if name not in missing:
                continue
            missing.remove(name)
            remaining -= size
            if remaining < 0:
                raise ZipTooLarge(f"module exceeds Go's limit of {MAX_UNPACKED >> 20} MB")
            if name == _GO_MOD:
                data = content.read(size)
                # `eol=crlf` changes line endings. `go` puts the converted file in the zip, but serves the `.mod` as
                # it was committed.
                if mod not in (data, data.replace(b"\r\n", b"\n")):
                    raise UserError(
                        "cannot publish: .gitattributes makes `git archive` modify go.mod"
                        "\nhint: add the line `go.mod -ident` to .gitattributes"
                    )
                content = io.BytesIO(data)
            entry = zipfile.ZipInfo(f"{module}/{name.decode()}")
            entry.compress_type = zipfile.ZIP_DEFLATED
            with archive.open(entry, "w") as packed:
                _copy(name, size, content, packed)
    if missing:
        raise UserError(f"cannot read {printable(missing.pop())}\nhint: run the command again")


def _copy(name: bytes, size: int, content: IO[bytes], packed: IO[bytes]) -> None:
    while size and (data := content.read(min(size, CHUNK_SIZE))):
        packed.write(data)
        size -= len(data)
    if size or content.read(1):
        raise UserError(f"{printable(name)} changed while it was being read\nhint: run the command again")
