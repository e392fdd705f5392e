"""A sample manifest and the keys that sign it."""

from __future__ import annotations

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.go.gomod.h1 import h1_text
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.store.trust.manifest import Manifest, sign_manifest

LIB = ModuleVersion("git.corp.example/lib", "v1.2.0")
ANN, BOB = (Ed25519PrivateKey.from_private_bytes(bytes([number]) * 32) for number in (1, 2))
TEXT = Manifest(LIB, h1_text(b"\1" * 32), h1_text(b"\2" * 32))
SIGNED = sign_manifest(TEXT, ANN)
