r"""Records of a checksum database, and the lookup responses that carry them.

A record is the go.sum lines of one module version. A lookup response is `<id>\n`, the record text, a blank line and
the signed tree head.
"""

from __future__ import annotations

import base64
import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData, printable
from p2pmods.go.gomod.module import escape_path, escape_version
from p2pmods.go.sumdb.note import MAX_NOTE
from p2pmods.go.sumdb.tlog import leaf_hash

if TYPE_CHECKING:
    from p2pmods.go.gomod.module import ModuleVersion

MAX_LOOKUP: Final = MAX_NOTE + (64 << 10)  # Bytes. Two go.sum lines take about 300.

_DECIMAL: Final = re.compile(rb"0|[1-9][0-9]{0,17}")
_HASH: Final = re.compile(r"[a-z][0-9a-z]*:[!-~]+", re.ASCII)


@dataclass(frozen=True, slots=True)
class Record:
    """Record number `id` of the log. `text` is its go.sum lines."""

    id: int
    text: bytes

    @property
    def leaf(self) -> bytes:
        """The record's leaf hash in the log."""
        return leaf_hash(self.text)


@dataclass(frozen=True, slots=True)
class RecordHashes:
    """The `h1:` hashes of a module version's go.mod and zip. Either is None if the record lacks it."""

    mod_h1: str | None
    zip_h1: str | None


@dataclass(frozen=True, slots=True)
class Proof:
    """The hashes in record `record_id` of `database`, whose inclusion in the signed tree of size `tree` is proven."""

    database: str
    record_id: int
    tree: int
    mod_h1: str | None
    zip_h1: str | None


def lookup_path(module: ModuleVersion) -> str:
    """Return `<escaped path>@<escaped version>`, which follows `lookup/` in URLs and file names."""
    return f"{escape_path(module.path)}@{escape_version(module.version)}"


def parse_lookup(response: bytes) -> tuple[Record, bytes]:
    """Split a lookup response into its record and its note, verifying neither. Raises MalformedData."""
    if len(response) > MAX_LOOKUP:
        raise MalformedData("lookup response", f"larger than {MAX_LOOKUP} bytes")
    number, _, rest = response.partition(b"\n")
    text, separator, note = rest.partition(b"\n\n")
    if not separator or not _DECIMAL.fullmatch(number):
        raise MalformedData("lookup response", "expected a record followed by a tree head")
    return Record(int(number), text + b"\n"), note


def format_lookup(record: Record, note: bytes) -> bytes:
    """Return the lookup response that carries `record` with the tree head `note`."""
    return b"%d\n%b\n%b" % (record.id, record.text, note)


def record_hashes(record: Record, module: ModuleVersion) -> RecordHashes:
    """Return the hashes that `record` lists for `module`.

    Raises MalformedData if a line is about another module or has an extra field, if there is no `h1:` line, or if
    there are two for one file.
    """
    try:
        lines = record.text.decode("utf-8").removesuffix("\n").split("\n")
    except UnicodeDecodeError:
        raise MalformedData("record", "invalid UTF-8") from None
    found: dict[str, str] = {}
    for line in lines:
        name, value = _split_line(line, module)
        algorithm, _, encoded = value.partition(":")
        if algorithm != "h1" or not name:
            continue
        if name in found:
            raise MalformedData("record", f"duplicate {name} hash")
        _check_h1(encoded)
        found[name] = value
    if not found:
        raise MalformedData("record", f"no h1: hash for {module}")
    return RecordHashes(found.get("go.mod"), found.get("zip"))


def _split_line(line: str, module: ModuleVersion) -> tuple[str, str]:
    """Return the line's file and hash. The file is empty if it is of a kind that the database has added later."""
    subject = f"{module.path} {module.version}"
    file, _, value = line.removeprefix(subject).partition(" ")
    if line.startswith(subject) and re.fullmatch("(/[!-~]+)?", file) and _HASH.fullmatch(value):
        return {"": "zip", "/go.mod": "go.mod"}.get(file, ""), value
    raise MalformedData("record", f"line {printable(line)!r} is not for {module}")


def _check_h1(encoded: str) -> None:
    try:
        size = len(base64.b64decode(encoded, validate=True))
    except ValueError:
        size = 0
    if size != 32:
        raise MalformedData("record", "an h1: hash is not 32 bytes in base64")
