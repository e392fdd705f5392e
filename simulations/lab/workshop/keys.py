"""The two keys with which the lab signs as sum.golang.org, and copies of the programs that trust them."""

from __future__ import annotations

from base64 import b64encode
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from cryptography.hazmat.primitives.asymmetric.mldsa import MLDSA44PrivateKey

from p2pmods.go.gomod.gosumdb import PUBLIC_KEY, PUBLIC_NAME
from p2pmods.go.sumdb.mldsa_signature import SECOND_KEYS, key_hash, signed_message
from p2pmods.testing.sumdb import ForkableLog
from simulations.lab.day.site import copy_checkout, copy_go

if TYPE_CHECKING:
    from pathlib import Path

_SEED: Final = "workshop"
_FIRST_KEY: Final = ForkableLog(PUBLIC_NAME, _SEED).verifier_key
_SECOND_SIGNER: Final = MLDSA44PrivateKey.from_seed_bytes(bytes(32))
_SECOND_KEY: Final = _SECOND_SIGNER.public_key().public_bytes_raw()
_ML_DSA_44: Final = b"\x06"
_SIGNING_TIME: Final = (1_700_000_000).to_bytes(8, "big")


class CosignedLog(ForkableLog):
    """A log whose tree heads have both signatures, as newer toolchains require."""

    def __init__(self) -> None:
        super().__init__(PUBLIC_NAME, _SEED)

    def head(self, size: int | None = None) -> bytes:
        return _cosigned(super().head(size))


@lru_cache
def _cosigned(head: bytes) -> bytes:
    text = head.partition(b"\n\n")[0] + b"\n"
    signature = _SECOND_SIGNER.sign(signed_message(PUBLIC_NAME, text, _SIGNING_TIME))
    encoded = b64encode(key_hash(PUBLIC_NAME, _SECOND_KEY) + _SIGNING_TIME + signature)
    return head + f"— {PUBLIC_NAME} {encoded.decode()}\n".encode()


def with_lab_keys(go: bytes) -> bytes:
    """Return the executable of a `go` command with the lab's keys in place of the real ones."""
    go = go.replace(PUBLIC_KEY.encode(), _FIRST_KEY.encode())
    return go.replace(_key_text(SECOND_KEYS[PUBLIC_KEY]), _key_text(_SECOND_KEY))


def _key_text(key: bytes) -> bytes:
    return f"{PUBLIC_NAME}+{key_hash(PUBLIC_NAME, key).hex()}+".encode() + b64encode(_ML_DSA_44 + key)


def trusting_go(go: Path, directory: Path) -> Path:
    copy = copy_go(go, directory, _FIRST_KEY)
    copy.write_bytes(with_lab_keys(copy.read_bytes()))
    return copy


def trusting_checkout(checkout: Path, directory: Path) -> Path:
    copy = copy_checkout(checkout, directory, _FIRST_KEY)
    with (copy / "p2pmods/go/sumdb/mldsa_signature.py").open("a") as file:
        file.write(f"SECOND_KEYS[{_FIRST_KEY!r}] = {_SECOND_KEY!r}\n")
    return copy
