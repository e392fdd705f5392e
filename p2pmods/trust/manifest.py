"""Signed manifests: the go.sum lines of one module version, signed by the nodes that got it from its origin.

A manifest is a signed note, as `golang.org/x/mod/sumdb/note` opens it. A key has the name of its node:

    p2pmods manifest v1
    git.corp.example/lib v1.2.0 h1:…
    git.corp.example/lib v1.2.0/go.mod h1:…

    — <node id> <signature>

All who got the version from its origin sign the same text, so their signatures add up. A node that has only the
go.mod signs a text without the zip's line.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from p2pmods.errors import MalformedData
from p2pmods.gomod.h1 import h1_digest
from p2pmods.gomod.module import FileKind, ModuleVersion
from p2pmods.protocol.identity.key import node_id, public_of_id
from p2pmods.sumdb.note import MAX_SIGNATURES, Verifier, join_note, make_signer, open_note, verifier_of

if TYPE_CHECKING:
    from collections.abc import Iterable

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

HEADER: Final = "p2pmods manifest v1"
_MOD: Final = "/go.mod"


@dataclass(frozen=True, slots=True)
class Manifest:
    """The `h1:` hashes of one module version; `zip_h1` is None where only the go.mod is known."""

    module: ModuleVersion
    mod_h1: str
    zip_h1: str | None

    def h1(self, kind: FileKind) -> str | None:
        """The hash of a `.mod` or zip; None for an `.info`."""
        return {FileKind.MOD: self.mod_h1, FileKind.ZIP: self.zip_h1}.get(kind)

    def contradicts(self, other: Manifest) -> bool:
        """Whether both cannot be true; one may have no hash of the zip."""
        zips = {self.zip_h1, other.zip_h1} - {None}
        return self.module == other.module and (self.mod_h1 != other.mod_h1 or len(zips) > 1)

    @property
    def text(self) -> bytes:
        """What is signed."""
        name = f"{self.module.path} {self.module.version}"
        zip_line = [] if self.zip_h1 is None else [f"{name} {self.zip_h1}"]
        return "".join(f"{line}\n" for line in (HEADER, *zip_line, f"{name}{_MOD} {self.mod_h1}")).encode()


@dataclass(frozen=True, slots=True)
class SignedManifest:
    """A manifest with one right signature at least. `signatures` has their lines by the id of the node."""

    manifest: Manifest
    signatures: dict[str, str] = field(hash=False)

    @property
    def note(self) -> bytes:
        """The bytes to keep and to send."""
        return join_note(self.manifest.text, self.signatures.values())

    def with_signatures_of(self, other: SignedManifest, signers: Signers | None = None) -> SignedManifest:
        """This manifest, signed by those too who signed the same text in `other`; MAX_SIGNATURES at most.

        Those that count by `signers` come first, as anybody can make so many keys.
        """
        if other.manifest != self.manifest:
            raise ValueError("cannot merge signatures of different manifests")
        both = {**self.signatures, **other.signatures}
        counted = (signers or EVERYBODY).counted(both)
        first = sorted(both.items(), key=lambda signature: signature[0] not in counted)
        return SignedManifest(self.manifest, dict(first[:MAX_SIGNATURES]))


@dataclass(frozen=True, slots=True)
class Signers:
    """Whose signatures count: those of the nodes `named`, or of all when none is; `need` of them are enough.

    That of this node itself, `own`, is enough alone: it got the version from its origin.
    """

    named: frozenset[str] = frozenset()
    need: int = 1
    own: str = ""

    def counted(self, nodes: Iterable[str]) -> frozenset[str]:
        """Those of `nodes` that count."""
        return frozenset(nodes) & (self.named | {self.own}) if self.named else frozenset(nodes)

    def suffice(self, nodes: Iterable[str]) -> bool:
        """Whether a text that these signed is believed."""
        nodes = frozenset(nodes)
        return self.own in nodes or len(self.counted(nodes)) >= self.need


EVERYBODY: Final = Signers()


def sign_manifest(manifest: Manifest, key: Ed25519PrivateKey) -> SignedManifest:
    """Signed by the node with this key."""
    name = node_id(key)
    note = make_signer(name, key.private_bytes_raw()).sign(manifest.text)
    return SignedManifest(manifest, {name: note.removeprefix(manifest.text)[1:-1].decode()})


def open_manifest(note: bytes, module: ModuleVersion) -> SignedManifest:
    """Check a note's signatures, then read it. Raises MalformedData, also when it is about another module version.

    Signatures of other kinds than a node's are passed over.
    """
    text, signatures = open_note(note, _verifier_of_node)
    if not signatures:
        raise MalformedData("manifest", "not signed by any node")
    manifest = _parse(text, module)
    if manifest.text != text:
        raise MalformedData("manifest", f"not a valid manifest for {module}")
    return SignedManifest(manifest, signatures)


def _parse(text: bytes, module: ModuleVersion) -> Manifest:
    hashes: dict[str, str] = {}
    for line in text.decode().split("\n")[1:-1]:
        path, _, rest = line.partition(" ")
        version, _, h1 = rest.partition(" ")
        if path != module.path or h1_digest(h1) is None:
            raise MalformedData("manifest", f"not a valid manifest for {module}")
        hashes[version] = h1
    if module.version + _MOD not in hashes:
        raise MalformedData("manifest", f"missing hash for the go.mod of {module}")
    return Manifest(module, hashes[module.version + _MOD], hashes.get(module.version))


def _verifier_of_node(name: str) -> Verifier | None:
    try:
        return verifier_of(name, public_of_id(name))
    except MalformedData:
        return None
