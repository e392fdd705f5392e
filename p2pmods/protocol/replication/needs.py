"""A file that a project needs, and the encoding of a set of such files."""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.base.errors import InvalidPath, InvalidVersion, MalformedData, printable
from p2pmods.go.gomod.h1 import h1_digest
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

MAX_NEEDS: Final = 20_000  # files of one project; the largest public go.sum files have fewer than 10,000 lines
MAX_LINE: Final = 600  # bytes in an encoded need
MAX_NAME: Final = MAX_LINE - 70  # characters; this leaves room for a size and a hash
MAX_FILE_SIZE: Final = 1 << 30  # bytes that a need may claim; the `go` command accepts 500 MiB
DIGEST_SIZE: Final = 16  # bytes in the hash of a set
FINGERPRINT_SIZE: Final = 8  # bytes in the hash of one need


class Need(NamedTuple):
    """A module file. `name` is PATH@VERSION.KIND, as a FileKey prints it.

    In this machine's projects, `h1` is the hash in go.sum, and `size` is 0. In an announced set, only a private file
    has an `h1`, and a `size` of 0 means that the announcer refuses to keep the file.
    """

    name: str
    h1: str = ""
    size: int = 0

    @property
    def path(self) -> str:
        return self.name.rpartition("@")[0]

    @property
    def is_zip(self) -> bool:
        return self.name.endswith(".zip")

    @property
    def key(self) -> FileKey:
        """The file. Raises InvalidPath, InvalidVersion or ValueError unless the need is valid."""
        module, _, kind = self.name.rpartition(".")
        path, _, version = module.rpartition("@")
        return FileKey(ModuleVersion(path, version), FileKind(kind))

    @property
    def line(self) -> bytes:
        return f"{self.name} {self.size} {self.h1}\n".encode()

    @property
    def fingerprint(self) -> bytes:
        return hashlib.sha256(self.line).digest()[:FINGERPRINT_SIZE]


def parse_need(line: str) -> Need:
    """Decode a `Need.line` without its newline. Raises MalformedData unless it is a `.mod` file or a zip."""
    try:
        name, size, h1 = line.split(" ")
        need = Need(name, h1, int(size))
        if (
            len(line) < MAX_LINE
            and need.key.kind is not FileKind.INFO
            and 0 <= need.size <= MAX_FILE_SIZE
            and (not h1 or h1_digest(h1) is not None)
        ):
            return need
    except (ValueError, InvalidPath, InvalidVersion):
        pass
    raise MalformedData("project", f"invalid file {printable(line, 80)!r}")


def encode_numbers(needs: Iterable[Need], numbers: dict[Need, int]) -> str:
    """Return the numbers of `needs` as text, and add the new ones to `numbers`.

    Sets have most of their needs in common, so a saved file has one table of needs, and sets refer to its rows.
    """
    return " ".join(str(numbers.setdefault(need, len(numbers))) for need in needs)


def decode_numbers(text: str, table: Sequence[Need]) -> tuple[Need, ...]:
    """Decode a result of `encode_numbers`. Raises ValueError or IndexError."""
    return tuple(table[int(number)] for number in text.split())


def encode_needs(numbers: dict[Need, int]) -> list[str]:
    """Return the table for the results of `encode_numbers`. `parse_need` decodes each line."""
    return [need.line.decode().removesuffix("\n") for need in numbers]


def set_digest(needs: Iterable[Need]) -> bytes:
    """Return the hash that identifies a set by its contents."""
    return hashlib.sha256(b"".join(need.line for need in sorted(needs))).digest()[:DIGEST_SIZE]
