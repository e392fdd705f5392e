"""Signed notes, in which a checksum database signs its tree heads (`golang.org/x/mod/sumdb/note`).

A note is text that ends in a newline, a blank line, and signature lines `— <name> <base64(key hash ‖ signature)>`.
A verifier key is `<name>+<key hash in hex>+<base64(0x01 ‖ Ed25519 public key)>`.
"""

from __future__ import annotations

import base64
import hashlib
import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from p2pmods.base.errors import MalformedData
from p2pmods.go.sumdb import mldsa_signature

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

MAX_SIGNATURES: Final = 100  # The limit in note.Open.
MAX_NOTE: Final = 512 << 10  # Bytes. 100 post-quantum signatures take 350,000.

_ED25519: Final = b"\x01"
_HEX8: Final = re.compile(r"[0-9a-fA-F]{8}")
_CONTROL: Final = re.compile(r"[\x00-\x09\x0b-\x1f]")
_DASH: Final = "— "


@dataclass(frozen=True, slots=True)
class Verifier:
    """The public key of the database `name`. `key_hash` is the 4-byte prefix of its signatures."""

    name: str
    key_hash: bytes
    public_key: bytes = field(repr=False)

    def __str__(self) -> str:
        return _format_key(self.name, self.key_hash, self.public_key)

    def is_signed(self, text: bytes, signature: bytes) -> bool:
        """Return whether the 64-byte `signature` is this key's signature of `text`."""
        try:
            Ed25519PublicKey.from_public_bytes(self.public_key).verify(signature, text)
        except InvalidSignature:
            return False
        return True


@dataclass(frozen=True, slots=True)
class Signer:
    """The private key that belongs to `verifier`."""

    verifier: Verifier
    seed: bytes = field(repr=False)

    def sign(self, text: bytes) -> bytes:
        """Return the signed note for `text`, which must end in a newline."""
        if not text.endswith(b"\n"):
            raise ValueError("note text must end with a newline")
        signature = Ed25519PrivateKey.from_private_bytes(self.seed).sign(text)
        encoded = base64.b64encode(self.verifier.key_hash + signature).decode()
        return text + f"\n{_DASH}{self.verifier.name} {encoded}\n".encode()


def make_signer(name: str, seed: bytes) -> Signer:
    """Return the signer called `name` whose private key is derived from the 32-byte `seed`."""
    public = Ed25519PrivateKey.from_private_bytes(seed).public_key().public_bytes_raw()
    _check_name(name)
    return Signer(make_verifier(name, public), seed)


def parse_verifier(key: str) -> Verifier:
    """Parse a verifier key of the form `name+hash+key`. Raises MalformedData."""
    name, _, rest = key.partition("+")
    hash16, _, key64 = rest.partition("+")
    _check_name(name)
    if not _HEX8.fullmatch(hash16):
        raise MalformedData("verifier key", "the hash is not 8 hex digits")
    encoded = _decode(key64, "verifier key")
    if len(encoded) != 33 or encoded[:1] != _ED25519:
        raise MalformedData("verifier key", "not an Ed25519 key")
    if bytes.fromhex(hash16) != _key_hash(name, encoded[1:]):
        raise MalformedData("verifier key", "the hash does not match the name and key")
    return make_verifier(name, encoded[1:])


def make_verifier(name: str, public_key: bytes) -> Verifier:
    """Return the verifier called `name` for a 32-byte Ed25519 public key."""
    return Verifier(name, _key_hash(name, public_key), public_key)


def open_note(note: bytes, verifier_for: Callable[[str], Verifier | None]) -> tuple[bytes, dict[str, str]]:
    """Verify a note, and return its text and its valid signature lines by key name. Raises MalformedData.

    This follows note.Open. `verifier_for` returns the key for a name, and signatures by unknown keys are ignored.
    Only the first signature by each key is checked, and an invalid one fails the whole note.
    """
    if len(note) > MAX_NOTE:
        raise MalformedData("note", f"larger than {MAX_NOTE} bytes")
    try:
        decoded = note.decode("utf-8")
    except UnicodeDecodeError:
        raise MalformedData("note", "invalid UTF-8") from None
    if _CONTROL.search(decoded):
        raise MalformedData("note", "contains control characters")
    text, separator, signatures = decoded.rpartition("\n\n")
    if not separator or not signatures.endswith("\n"):
        raise MalformedData("note", "no signatures")
    lines = signatures[:-1].split("\n")
    if len(lines) > MAX_SIGNATURES:
        raise MalformedData("note", f"more than {MAX_SIGNATURES} signatures")
    signed = f"{text}\n".encode()
    found: dict[str, str] = {}
    for line in lines:
        name, signature = _parse_signature(line)
        verifier = None if name in found else verifier_for(name)
        if verifier is None or signature[:4] != verifier.key_hash:
            continue
        if not verifier.is_signed(signed, signature[4:]):
            raise MalformedData("note", f"invalid signature by {name}")
        found[name] = line
    return signed, found


def trim_note(note: bytes, verifier: Verifier) -> bytes:
    """Verify `note` and return it with only the database's signatures, because anyone can append others.

    Those are the signature of `verifier` and, if present and valid, that of its second key. Raises MalformedData if
    the first is missing or any signature line is malformed.
    """
    signed, found = open_note(note, lambda name: verifier if name == verifier.name else None)
    if not found:
        raise MalformedData("note", f"not signed by {verifier.name}+{verifier.key_hash.hex()}")
    return join_note(signed, [*found.values(), *_second_signature(note, signed, verifier)])


def has_only_other_signers(note: bytes, verifier: Verifier) -> bool:
    """Return whether `note` is well-formed, but none of its signatures claims to be by `verifier`.

    Such a note is unusable, but no sign of tampering: the database may be changing its key. This verifies nothing.
    """
    try:
        text, _ = open_note(note, lambda _name: None)
    except MalformedData:
        return False
    lines = note.removeprefix(text).decode().strip("\n").split("\n")
    signers = {(name, signature[:4]) for name, signature in map(_parse_signature, lines)}
    return (verifier.name, verifier.key_hash) not in signers


def has_all_signatures(note: bytes, verifier: Verifier) -> bool:
    """Return whether a note from `trim_note` has every signature that this database is known to make."""
    return str(verifier) not in mldsa_signature.SECOND_KEYS or note.count(f"\n{_DASH}".encode()) > 1


def _second_signature(note: bytes, text: bytes, verifier: Verifier) -> list[str]:
    """Return the line with a valid signature by the database's second key, as a list of at most one."""
    key = mldsa_signature.SECOND_KEYS.get(str(verifier))
    if key is None:
        return []
    for line in note.decode().rpartition("\n\n")[2].splitlines():
        name, signature = _parse_signature(line)
        is_second_key = name == verifier.name and signature[:4] == mldsa_signature.key_hash(name, key)
        if is_second_key and mldsa_signature.is_signed(name, key, text, signature[4:]):
            return [line]
    return []


def join_note(text: bytes, lines: Iterable[str]) -> bytes:
    """Return the note that consists of `text` and its signature `lines`."""
    return text + "".join(["\n", *(f"{line}\n" for line in lines)]).encode()


def _parse_signature(line: str) -> tuple[str, bytes]:
    """Return the key name and the signature, which begins with the key hash."""
    name, _, encoded = line.removeprefix(_DASH).partition(" ")
    if not line.startswith(_DASH):
        raise MalformedData("note", "a signature line does not begin with a dash")
    _check_name(name)
    signature = _decode(encoded, "note")
    if len(signature) < 5:
        raise MalformedData("note", "a signature is too short")
    return name, signature


def _check_name(name: str) -> None:
    if not name or "+" in name or any(c.isspace() for c in name):
        raise MalformedData("note", "key name is empty or contains a space or plus sign")


def _decode(encoded: str, what: str) -> bytes:
    try:
        return base64.b64decode(encoded, validate=True)
    except ValueError:
        raise MalformedData(what, "invalid base64") from None


def _key_hash(name: str, public_key: bytes) -> bytes:
    return hashlib.sha256(f"{name}\n".encode() + _ED25519 + public_key).digest()[:4]


def _format_key(name: str, key_hash: bytes, public_key: bytes) -> str:
    return f"{name}+{key_hash.hex()}+{base64.b64encode(_ED25519 + public_key).decode()}"
