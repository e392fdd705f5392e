"""Decides which hashes of a private module version are believed, by the manifests that members of a swarm signed.

What this node took of a version first stays: its manifest is kept, and other bytes are refused, wherever they come
from. Where two differ and nothing was taken before, neither is believed: a go.sum decides for its project, and the
origin while it answers.
"""

from __future__ import annotations

import io
import os
import zipfile
from functools import partial
from itertools import combinations
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.concurrency.singleflight import Singleflight
from p2pmods.errors import MalformedData, Refused
from p2pmods.gomod.h1 import hash_go_mod
from p2pmods.gomod.module import FileKey, FileKind
from p2pmods.store.files.temp import TempFile
from p2pmods.system.files import reading
from p2pmods.trust.evidence import Signed
from p2pmods.trust.files import Statement
from p2pmods.trust.manifest import open_manifest
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Sequence
    from typing import IO

    from p2pmods.alarms.raising import Alarms
    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.protocol.transfer.messages import Vouched
    from p2pmods.store.commit import Content
    from p2pmods.store.files.manifests import ManifestFiles
    from p2pmods.trust.files import CheckedFile
    from p2pmods.trust.manifest import Manifest, SignedManifest, Signers

COLLEAGUES: Final = "teammates"
_USE_GO_SUM: Final = "ask the module's author which hash is correct, then add it to go.sum"
SHOWN: Final = 8  # characters of a node id in an error text
_REMEMBERED: Final = 1000  # versions

log = structlog.get_logger()


class Manifests:
    """The manifests that this node keeps, and those that members have.

    `held` returns the hash of a file that this node or go has already, and where it came from; `sign` signs what this
    node got of a version from its origin.
    """

    def __init__(self, files: ManifestFiles, signers: Signers, alarms: Alarms, nursery: Tasks) -> None:
        self.held: Callable[[FileKey], tuple[str, str] | None] = lambda _: None
        self.sign: Callable[[ModuleVersion], Awaitable[SignedManifest | None]]
        self._files = files
        self._signers = signers
        self._alarms = alarms
        self._infos: BoundedDict[ModuleVersion, tuple[str, bytes]] = BoundedDict(_REMEMBERED)
        self._heard: BoundedDict[ModuleVersion, tuple[SignedManifest, ...]] = BoundedDict(_REMEMBERED)
        self._singleflight: Singleflight[tuple[SignedManifest, ...]] = Singleflight(nursery, ())
        self._signing: Singleflight[SignedManifest | None] = Singleflight(nursery, ())

    async def statement(self, mesh: Mesh, key: FileKey, *, is_wanted: bool = True) -> Statement | None:
        """What the members of `mesh` vouch for; None when nobody has signed this file.

        Raises Refused when too few signed it, or two contents, or another one than was taken here first. There is no
        alarm about a version that nobody wants: a member may have made it up for a list.
        """
        kept = self._files.read(key.module)
        first = kept if kept is not None and self._counts(kept) else None
        believed = self._believed(key.kind, [] if first is None else [first])
        if not believed:
            answers = [*([] if kept is None else [kept]), *await self._asked(mesh, key.module, is_wanted)]
            fitting = [one for one in answers if await self._fits(one, first, but=key.kind)]
            believed = self._believed(key.kind, fitting)
            if not believed:
                self._complain(key, answers, fitting)
                return None
        if len(believed) > 1:
            said = " and ".join(f"{h1} by {_names(nodes)}" for h1, nodes in believed.items())
            raise Refused(COLLEAGUES, f"conflicting signed hashes for {key.module}: {said}", advice=_USE_GO_SUM)
        ((h1, nodes),) = believed.items()
        return Statement(h1, Signed(tuple(sorted(nodes))))

    async def took(self, key: FileKey, h1: str) -> None:
        """A file with this hash was taken from a member: what vouches for it stays, for the other files too."""
        first = self._first(key.module)
        known = [*([] if first is None else [first]), *self._heard.get(key.module, ())]
        right = [one for one in known if one.manifest.h1(key.kind) == h1 and self._counts(one)]
        if not any(one.manifest.contradicts(other.manifest) for one, other in combinations(right, 2)):
            await self._keep_best(key.module, right)

    def took_from_origin(self, module: ModuleVersion) -> None:
        """The same for what came from where the version was made, on this node's own word. Nobody waits for it."""
        self._signing.start(module, partial(self.sign, module))

    def has(self, module: ModuleVersion) -> bool:
        """Whether there may be a manifest here."""
        return self._files.has(module)

    def refusal(self, checked: CheckedFile, source: str, content: Content) -> str | None:
        """Blocks. Why these bytes of a private version do not belong to what was taken of it first, after an alarm.

        A go.mod may be all that was taken: then the one in the zip has to be the same.
        """
        key, found, first = checked.key, checked.h1, self._first(checked.key.module)
        stated = None if first is None else first.manifest.h1(key.kind)
        if first is not None and stated is None and key.kind is FileKind.ZIP:
            key, stated = FileKey(key.module, FileKind.MOD), first.manifest.mod_h1
            found = mod_h1_by_zip(key.module, opened(content))
        if first is None or None in (stated, found) or stated == found:
            return None
        self._alarms.signed_otherwise(first, key, str(found), source)
        earlier = f"it was first cached as {stated} (signed by {self._who(first)})"
        return f"checksum mismatch for {key}: {earlier}, but is now {found}"

    async def info(self, mesh: Mesh, module: ModuleVersion) -> tuple[str, bytes]:
        """A member, and the unchecked `.info` that it has."""
        if module not in self._infos:
            await self._asked(mesh, module)
        return self._infos.get(module, ("", b""))

    async def have_other(self, mesh: Mesh | None, manifest: Manifest) -> bool:
        """Whether this node, or a member of `mesh` whose word counts, knows other content of this version."""
        kept = self._files.read(manifest.module)
        known = [
            *([] if kept is None else [kept]),
            *([] if mesh is None else await self._asked(mesh, manifest.module)),
        ]
        return any(one.manifest.contradicts(manifest) and self._signers.counted(one.signatures) for one in known)

    async def add(self, own: SignedManifest) -> SignedManifest:
        """Keep what this node signed, with the signatures of others if they signed the same text, and return it.

        One that says more than that stays. An alarm tells of one that it replaces and contradicts.
        """
        kept = self._files.read(own.manifest.module)
        if kept is not None:
            await self.differ(kept, own)
            if kept.manifest == own.manifest:
                own = own.with_signatures_of(kept, self._signers)
            elif self._counts(kept) and kept.manifest.zip_h1 and not kept.manifest.contradicts(own.manifest):
                return kept
        if own != kept:
            await self._keep(own)
        return own

    async def take(self, manifest: SignedManifest) -> bool:
        """Keep a manifest that no member of a swarm sent, if it counts and contradicts nothing that was taken first.

        Anybody can make a key and sign with it, so only nodes that the setting `signers` names count.
        """
        module = manifest.manifest.module
        first = self._first(module)
        if not self._signers.named or not self._counts(manifest) or not await self._fits(manifest, first):
            return False
        await self._keep_best(module, [*([] if first is None else [first]), manifest])
        return True

    def read(self, module: ModuleVersion) -> SignedManifest | None:
        """The manifest that is kept here."""
        return self._files.read(module)

    async def differ(self, first: SignedManifest, second: SignedManifest) -> bool:
        """Raise an alarm if these two contradict each other and both count; False when there was one already."""
        if not first.manifest.contradicts(second.manifest) or not (self._counts(first) and self._counts(second)):
            return False
        return await trio.to_thread.run_sync(self._alarms.signed_twice, first, second)

    def _counts(self, manifest: SignedManifest) -> bool:
        return self._signers.suffice(manifest.signatures)

    def _who(self, manifest: SignedManifest) -> str:
        return "this node" if self._signers.own in manifest.signatures else _names(manifest.signatures)

    def _first(self, module: ModuleVersion) -> SignedManifest | None:
        """What this node believed first, if that counts today."""
        kept = self._files.read(module)
        return kept if kept is not None and self._counts(kept) else None

    async def _fits(
        self, manifest: SignedManifest, first: SignedManifest | None, but: FileKind | None = None
    ) -> bool:
        """Whether it can be true beside what this node has already; `but` is the kind of a file that it has not."""
        if first is not None:
            await self.differ(first, manifest)
            return not first.manifest.contradicts(manifest.manifest)
        for kind in {FileKind.MOD, FileKind.ZIP} - {but}:
            key, stated = FileKey(manifest.manifest.module, kind), manifest.manifest.h1(kind)
            held = None if stated is None else self.held(key)
            if held is not None and held[0] != stated:
                if self._counts(manifest):
                    await trio.to_thread.run_sync(self._alarms.signed_otherwise, manifest, key, *held)
                return False
        return True

    def _believed(self, kind: FileKind, manifests: Iterable[SignedManifest]) -> dict[str, frozenset[str]]:
        """The hashes that enough nodes signed, with these nodes."""
        signers: dict[str, set[str]] = {}
        for signed in manifests:
            h1 = signed.manifest.h1(kind)
            if h1 is not None:
                signers.setdefault(h1, set()).update(signed.signatures)
        return {h1: self._signers.counted(nodes) for h1, nodes in signers.items() if self._signers.suffice(nodes)}

    def _complain(self, key: FileKey, answers: Sequence[SignedManifest], fitting: Sequence[SignedManifest]) -> None:
        """Raises Refused if somebody signed it at all."""
        nodes = {node for one in answers if one.manifest.h1(key.kind) is not None for node in one.signatures}
        if nodes and self._believed(key.kind, answers):
            raise Refused(
                COLLEAGUES,
                f"the cached copy of {key.module} differs from the one signed by {_names(nodes)}",
                advice=_USE_GO_SUM,
            )
        if nodes:
            count = len(self._signers.counted(nodes))
            raise Refused(
                COLLEAGUES,
                f"{key.module} has {count} of {self._signers.need} required signatures (signed by {_names(nodes)})",
                advice="ask another trusted signer to download it, or check the team's `signers` and `need` settings",
            )

    async def _asked(self, mesh: Mesh, module: ModuleVersion, warns: bool = True) -> tuple[SignedManifest, ...]:
        return await self._singleflight.get((module, warns), partial(self._ask, mesh, module, warns))

    async def _ask(self, mesh: Mesh, module: ModuleVersion, warns: bool) -> tuple[SignedManifest, ...]:
        manifests: dict[Manifest, SignedManifest] = {}

        def take(node: str, vouched: Vouched) -> bool:
            """Whether enough is known: a member whose word does not count may be the first to answer."""
            try:
                signed = open_manifest(vouched.manifest, module)
            except MalformedData as error:
                log.info("rejected a manifest from a peer", peer=node, reason=str(error))
                mesh.blame.strike(node)
                return False
            same = manifests.get(signed.manifest)
            manifests[signed.manifest] = signed if same is None else same.with_signatures_of(signed, self._signers)
            if module not in self._infos or self._counts(signed):
                self._infos[module] = node, vouched.info
            return bool(self._believed(FileKind.MOD, manifests.values()))

        await mesh.manifests.ask(module, take)
        answers = self._heard[module] = tuple(manifests.values())
        if warns:
            await self._warn(mesh, module, answers)
        return answers

    async def _warn(self, mesh: Mesh, module: ModuleVersion, answers: Sequence[SignedManifest]) -> None:
        """Tell all members of two that differ."""
        kept = self._files.read(module)
        for first, second in combinations([*([] if kept is None else [kept]), *answers], 2):
            if await self.differ(first, second):
                await mesh.manifests.warn(module, first.note, second.note)
                return

    async def _keep_best(self, module: ModuleVersion, manifests: Sequence[SignedManifest]) -> None:
        """Keep the one that says most, of these that agree, with all signatures on its text."""
        if not manifests:
            return
        best = max(manifests, key=lambda one: (one.manifest.zip_h1 is not None, len(one.signatures)))
        for other in manifests:
            if other.manifest == best.manifest:
                best = best.with_signatures_of(other, self._signers)
        if best != self._files.read(module):
            await self._keep(best)

    async def _keep(self, manifest: SignedManifest) -> None:
        try:
            await trio.to_thread.run_sync(self._files.keep, manifest)
        except OSError as error:
            log.warning("failed to save a manifest", module=str(manifest.manifest.module), error=error.strerror)


def _names(nodes: Iterable[str]) -> str:
    return ", ".join(sorted(node[:SHOWN] for node in nodes))


def opened(content: Content) -> IO[bytes]:
    """The bytes of a zip, to read them anywhere."""
    if isinstance(content, bytes):
        return io.BytesIO(content)
    return os.fdopen(content.open(), "rb") if isinstance(content, TempFile) else reading(content)


def read_go_mod(module: ModuleVersion, file: IO[bytes]) -> bytes | None:
    """Blocks. The go.mod in a zip that was checked, which is closed then; None when there is none."""
    with file, zipfile.ZipFile(file) as archive:
        try:
            return archive.read(f"{module}/go.mod")
        except KeyError:
            return None


def mod_h1_by_zip(module: ModuleVersion, file: IO[bytes]) -> str | None:
    """Blocks. What the hash of the `.mod` must be by the zip in `file`; None when that cannot be told.

    A module need not have a go.mod, and git may give it other line ends in an archive.
    """
    text = read_go_mod(module, file)
    return None if text is None or b"\r" in text else hash_go_mod(text)
