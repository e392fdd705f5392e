"""The transparency log's hashes and signed tree heads (`golang.org/x/mod/sumdb/tlog`).

A leaf is SHA-256(0x00 ‖ record text), a node SHA-256(0x01 ‖ left ‖ right), as in RFC 6962.
"""

from __future__ import annotations

import base64
import hashlib
import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData
from p2pmods.go.sumdb.note import trim_note

if TYPE_CHECKING:
    from p2pmods.go.sumdb.note import Verifier

HASH_SIZE: Final = 32
EMPTY_ROOT: Final = hashlib.sha256(b"").digest()  # RFC 6962, section 2.1.

_FIRST_LINE: Final = "go.sum database tree"
_DECIMAL: Final = re.compile(r"0|[1-9][0-9]{0,17}", re.ASCII)  # At most 18 digits, so below 2**63.

_SEAL: Final = object()


@dataclass(frozen=True, slots=True, order=True)
class Tree:
    """A state of the log: its number of records and their root hash."""

    size: int
    root: bytes


@dataclass(frozen=True, slots=True)
class TreeHead:
    """A tree and its signed note, which has only the database's signatures. Only `open_head` can create one."""

    tree: Tree
    note: bytes
    seal: object

    def __post_init__(self) -> None:
        if self.seal is not _SEAL:
            raise TypeError("a TreeHead must be created by open_head")

    @property
    def size(self) -> int:
        return self.tree.size


def open_head(note: bytes, verifier: Verifier) -> TreeHead:
    """Verify `note` and return its tree head. Raises MalformedData.

    Signatures by other keys are dropped, because nobody verifies them and many heads are stored and sent.
    """
    signed = trim_note(note, verifier)
    text = signed.rpartition(b"\n\n")[0] + b"\n"
    return TreeHead(parse_tree(text), signed, _SEAL)


def format_tree(tree: Tree) -> bytes:
    """Return the text of the note for `tree`."""
    return f"{_FIRST_LINE}\n{tree.size}\n{base64.b64encode(tree.root).decode()}\n".encode()


def parse_tree(text: bytes) -> Tree:
    """Parse the output of `format_tree`, ignoring any further lines. Raises MalformedData."""
    lines = text.decode("utf-8", "replace").split("\n")
    if len(lines) < 4 or lines[0] != _FIRST_LINE:
        raise MalformedData("tree head", f"does not begin with {_FIRST_LINE!r} and two more lines")
    if not _DECIMAL.fullmatch(lines[1]):
        raise MalformedData("tree head", "the size is not a decimal number")
    try:
        root = base64.b64decode(lines[2], validate=True)
    except ValueError:
        raise MalformedData("tree head", "the root hash is not valid base64") from None
    if len(root) != HASH_SIZE:
        raise MalformedData("tree head", f"the root hash has {len(root)} bytes instead of {HASH_SIZE}")
    return Tree(int(lines[1]), root)


def leaf_hash(text: bytes) -> bytes:
    """Return the leaf hash of a record's text."""
    return hashlib.sha256(b"\x00" + text).digest()


def node_hash(left: bytes, right: bytes) -> bytes:
    """Return the hash of an interior node from the hashes of its children."""
    return hashlib.sha256(b"\x01" + left + right).digest()


def subtree_hash(hashes: bytes) -> bytes:
    """Return the root hash of a complete subtree, given its row of 1, 2, 4, … 256 concatenated hashes."""
    sha256 = hashlib.sha256
    while len(hashes) > HASH_SIZE:
        pairs = range(0, len(hashes), 2 * HASH_SIZE)
        hashes = b"".join([sha256(b"\x01" + hashes[at : at + 2 * HASH_SIZE]).digest() for at in pairs])
    return hashes
