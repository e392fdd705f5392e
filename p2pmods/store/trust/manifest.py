"""Signed manifests: the go.sum lines of one module version, signed by the nodes that got it from its origin.

A manifest is a signed note in the format of `golang.org/x/mod/sumdb/note`. Each key is named after its node ID:

    p2pmods manifest v1
    git.corp.example/lib v1.2.0 h1:…
    git.corp.example/lib v1.2.0/go.mod h1:…

    — <node id> <signature>

All nodes that downloaded the version from its origin sign the same text, so their signatures can be merged. A node
that has only the go.mod signs a text without the zip's line.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData
from p2pmods.go.gomod.h1 import h1_digest
from p2pmods.go.gomod.module import FileKind, ModuleVersion
from p2pmods.go.sumdb.note import MAX_SIGNATURES, Verifier, join_note, make_signer, make_verifier, open_note
from p2pmods.protocol.identity.key import node_id, public_key_from_id

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

ALL_TEAMS: Final = ""  # in place of a module path; see `Signers`
HEADER: Final = "p2pmods manifest v1"
_GO_MOD_SUFFIX: Final = "/go.mod"


@dataclass(frozen=True, slots=True)
class Manifest:
    """The `h1:` hashes of one module version. `zip_h1` is None if only the go.mod is known."""

    module: ModuleVersion
    mod_h1: str
    zip_h1: str | None

    def h1(self, kind: FileKind) -> str | None:
        """Return the hash of the `.mod` file or zip, or None for an `.info`."""
        return {FileKind.MOD: self.mod_h1, FileKind.ZIP: self.zip_h1}.get(kind)

    def contradicts(self, other: Manifest) -> bool:
        """Return whether the two manifests have different hashes for one file. A missing zip hash is no conflict."""
        zips = {self.zip_h1, other.zip_h1} - {None}
        return self.module == other.module and (self.mod_h1 != other.mod_h1 or len(zips) > 1)

    @property
    def text(self) -> bytes:
        """The bytes that are signed."""
        name = f"{self.module.path} {self.module.version}"
        zip_line = [] if self.zip_h1 is None else [f"{name} {self.zip_h1}"]
        return "".join(f"{line}\n" for line in (HEADER, *zip_line, f"{name}{_GO_MOD_SUFFIX} {self.mod_h1}")).encode()


@dataclass(frozen=True, slots=True)
class SignedManifest:
    """A manifest with at least one valid signature. `signatures` maps node IDs to signature lines."""

    manifest: Manifest
    signatures: dict[str, str] = field(hash=False)

    @property
    def note(self) -> bytes:
        """The signed note, as it is stored and sent."""
        return join_note(self.manifest.text, self.signatures.values())

    def signed_by(self, is_wanted: Callable[[str], bool]) -> SignedManifest | None:
        """Return this manifest with only the signatures of the wanted nodes, or None if it has none."""
        signatures = {node: line for node, line in self.signatures.items() if is_wanted(node)}
        return SignedManifest(self.manifest, signatures) if signatures else None

    def merge_signatures(self, other: SignedManifest, signers: Signers | None = None) -> SignedManifest:
        """Return this manifest with the signatures of `other` added, up to MAX_SIGNATURES. The texts must be equal.

        Signatures that `signers` trusts come first, because anyone can generate enough keys to fill the limit.
        """
        if other.manifest != self.manifest:
            raise ValueError("cannot merge signatures of different manifests")
        both = {**self.signatures, **other.signatures}
        trusted = (signers or ANY_SIGNER).trusted(both, self.manifest.module.path)
        ordered = sorted(both.items(), key=lambda signature: signature[0] not in trusted)
        return SignedManifest(self.manifest, dict(ordered[:MAX_SIGNATURES]))


@dataclass(frozen=True, slots=True)
class Signers:
    """The policy for trusting signatures: `required` signatures from `allowed` nodes are enough.

    If `allowed` is empty, every node is trusted. The signature of this node, `local_id`, is enough by itself, because
    it means that this node downloaded the version from its origin. `removed` returns the nodes that have been
    removed from the team of a module path, which are never trusted for it. For ALL_TEAMS, every team counts.
    """

    allowed: frozenset[str] = frozenset()
    required: int = 1
    local_id: str = ""
    removed: Callable[[str], frozenset[str]] = lambda _path: frozenset()

    def listed(self, nodes: Iterable[str]) -> frozenset[str]:
        """Return the nodes among `nodes` that the settings trust. The caller checks their membership."""
        return frozenset(nodes) & (self.allowed | {self.local_id}) if self.allowed else frozenset(nodes)

    def trusted(self, nodes: Iterable[str], path: str = ALL_TEAMS) -> frozenset[str]:
        """Return the nodes among `nodes` whose signatures on the module `path` are trusted."""
        return self.listed(nodes) - (self.removed(path) - {self.local_id})

    def is_satisfied_by(self, nodes: Iterable[str], path: str = ALL_TEAMS) -> bool:
        """Return whether signatures from `nodes` are enough to trust a manifest of the module `path`."""
        nodes = frozenset(nodes)
        return self.local_id in nodes or len(self.trusted(nodes, path)) >= self.required

    def accepts(self, signed: SignedManifest) -> bool:
        """Return whether `signed` has enough trusted signatures."""
        return self.is_satisfied_by(signed.signatures, signed.manifest.module.path)


ANY_SIGNER: Final = Signers()


def sign_manifest(manifest: Manifest, key: Ed25519PrivateKey) -> SignedManifest:
    """Sign `manifest` with a node's key."""
    name = node_id(key)
    note = make_signer(name, key.private_bytes_raw()).sign(manifest.text)
    return SignedManifest(manifest, {name: note.removeprefix(manifest.text)[1:-1].decode()})


def open_manifest(note: bytes, module: ModuleVersion) -> SignedManifest:
    """Verify the signatures of `note` and parse it as the manifest of `module`.

    Signatures that are not from a node key are ignored. Raises MalformedData if the note is invalid or describes
    another module version.
    """
    text, signatures = open_note(note, _node_verifier)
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
    if module.version + _GO_MOD_SUFFIX not in hashes:
        raise MalformedData("manifest", f"missing hash for the go.mod of {module}")
    return Manifest(module, hashes[module.version + _GO_MOD_SUFFIX], hashes.get(module.version))


def _node_verifier(name: str) -> Verifier | None:
    try:
        return make_verifier(name, public_key_from_id(name))
    except MalformedData:
        return None
