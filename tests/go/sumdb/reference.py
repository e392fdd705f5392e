"""An independent implementation of the `go` command's checksum database client. It shares no code with the product.

It follows cmd/go's `modfetch` and x/mod's `sumdb.Client`: a persistent head in GOPATH, a cache of tiles and lookup
responses that `go clean -modcache` empties, and the same tile requests at the same widths.
"""

from __future__ import annotations

import base64
import hashlib
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

Coordinate = tuple[int, int]  # (tree level, index)
TileName = tuple[int, int, int]  # (tile level, index, width)


class BuildFails(Exception):
    """The `go` command would fail with an error."""


class SecurityError(BuildFails):
    """The `go` command would fail with SECURITY ERROR."""


def leaf(text: bytes) -> bytes:
    return hashlib.sha256(b"\x00" + text).digest()


def node(left: bytes, right: bytes) -> bytes:
    return hashlib.sha256(b"\x01" + left + right).digest()


def root(leaves: list[bytes]) -> bytes:
    """Return the Merkle tree hash, computed directly from the definition in RFC 6962."""
    if not leaves:
        return hashlib.sha256(b"").digest()
    if len(leaves) == 1:
        return leaves[0]
    split = 1 << (len(leaves) - 1).bit_length() - 1
    return node(root(leaves[:split]), root(leaves[split:]))


def tile_name(tile: TileName) -> str:
    level, index, width = tile
    digits = str(index).zfill((len(str(index)) + 2) // 3 * 3)
    groups = [digits[i : i + 3] for i in range(0, len(digits), 3)]
    path = "/".join(["x" + group for group in groups[:-1]] + groups[-1:])
    return f"tile/8/{level}/{path}" + ("" if width == 256 else f".p/{width}")


@dataclass
class GoClient:
    """One user's `go` command.

    `latest` is the content of GOPATH/pkg/sumdb/<name>/latest, and `cache` that of GOMODCACHE's sumdb directory.
    """

    key: str
    remote: Callable[[str], Awaitable[bytes]]
    latest: bytes = b""
    cache: dict[str, bytes] = field(default_factory=dict)
    trusted: tuple[int, bytes] = (0, hashlib.sha256(b"").digest())
    started: bool = False

    def restart(self) -> None:
        """Simulate a new process, which keeps only GOPATH and GOMODCACHE."""
        self.started = False
        self.trusted = (0, hashlib.sha256(b"").digest())

    async def lookup(self, name: str) -> list[str]:
        """Return the go.sum lines of `<escaped path>@<escaped version>`. Raises BuildFails."""
        if not self.started:
            await self.remote("supported")
            if self.latest:
                await self._merge(self.latest)
                # The `go` command reads the file again before it writes it.
                await self._check(self.trusted, self.trusted)
            self.started = True
        path = f"lookup/{name}"
        response = self.cache.get(path) or await self.remote(path)
        number, _, rest = response.partition(b"\n")
        text, separator, note = rest.partition(b"\n\n")
        if not separator:
            raise BuildFails("malformed record data")
        await self._merge(note)
        size = self.trusted[0]
        if int(number) >= size:
            raise BuildFails(f"cannot validate record {int(number)} in tree of size {size}")
        if (await self._hashes(self.trusted, [(0, int(number))]))[0] != leaf(text + b"\n"):
            raise BuildFails("cannot authenticate record data in server response")
        self.cache[path] = response
        return (text + b"\n").decode().splitlines()

    async def _merge(self, note: bytes) -> None:
        tree = self._open(note)
        if tree[0] <= self.trusted[0]:
            await self._check(tree, self.trusted)
            return
        await self._check(self.trusted, tree)
        self.trusted, self.latest = tree, note

    async def _check(self, older: tuple[int, bytes], newer: tuple[int, bytes]) -> None:
        blocks = list(_subtrees(older[0]))
        if not blocks:
            return
        hashes = await self._hashes(newer, blocks)
        total = hashes[-1]
        for left in reversed(hashes[:-1]):
            total = node(left, total)
        if total != older[1]:
            raise SecurityError(f"tree of size {newer[0]} does not contain the one of size {older[0]}")

    def _open(self, note: bytes) -> tuple[int, bytes]:
        text, _, signatures = note.partition(b"\n\n")
        name, hash16, key = self.key.split("+", 2)
        for line in signatures.decode().splitlines():
            dash, signer, encoded = line.split()
            raw = base64.b64decode(encoded)
            # The `go` command ignores other keys' signatures.
            if (dash, signer, raw[:4].hex()) == ("—", name, hash16):
                break
        else:
            raise BuildFails("note has no verifiable signatures")
        _verify(key, raw[4:], text + b"\n")
        _, size, root64 = text.decode().split("\n")[:3]
        return int(size), base64.b64decode(root64)

    async def _hashes(self, tree: tuple[int, bytes], wanted: list[Coordinate]) -> list[bytes]:
        """Return the hashes at `wanted`, from tiles that are verified up to the root of `tree`."""
        size, tree_root = tree
        blocks = list(_subtrees(size))
        order: list[TileName] = list(dict.fromkeys(_tile_of(block, size) for block in blocks))
        edge = set(order)
        for coordinate in wanted:
            tile, path = _tile_of(coordinate, size), []
            while tile not in order:
                path.append(tile)
                tile = _parent(tile, size)
            order += reversed(path)
        data = {tile: await self._read(tile) for tile in order}
        total = b""
        for block in reversed(blocks):
            subtree = _hash_in(data[_tile_of(block, size)], block)
            total = node(subtree, total) if total else subtree
        if total != tree_root:
            raise BuildFails("downloaded inconsistent tile")
        for tile in order:
            if tile in edge:
                continue
            above = data[_parent(tile, size)]
            if _root_of_row(data[tile]) != above[32 * (tile[1] % 256) :][:32]:
                raise BuildFails("downloaded inconsistent tile")
        self.cache.update((tile_name(tile), data[tile]) for tile in order)
        return [_hash_in(data[_tile_of(coordinate, size)], coordinate) for coordinate in wanted]

    async def _read(self, tile: TileName) -> bytes:
        level, index, width = tile
        exact, full = tile_name(tile), tile_name((level, index, 256))
        if exact in self.cache:
            return self.cache[exact]
        if full in self.cache:
            return self.cache[full][: 32 * width]
        try:
            data = await self.remote(exact)
        except BuildFails as first:
            if exact == full:
                raise
            try:
                data = (await self.remote(full))[: 32 * width]
            except BuildFails:
                raise first from None  # The `go` command reports the error for the tile that it first requested.
        if len(data) != 32 * width:
            raise BuildFails("TileReader returned bad result slice")
        return data


def _subtrees(size: int) -> Iterable[Coordinate]:
    start = 0
    for level in reversed(range(size.bit_length())):
        if size >> level & 1:
            yield level, start >> level
            start += 1 << level


def _tile_of(coordinate: Coordinate, size: int) -> TileName:
    level, index = coordinate
    return _wide(level // 8, (index << level % 8) >> 8, size)


def _parent(tile: TileName, size: int) -> TileName:
    return _wide(tile[0] + 1, tile[1] >> 8, size)


def _wide(level: int, index: int, size: int) -> TileName:
    return level, index, min(256, (size >> 8 * level) - 256 * index)


@lru_cache(256)
def _verify(key: str, signature: bytes, text: bytes) -> None:
    Ed25519PublicKey.from_public_bytes(base64.b64decode(key)[1:]).verify(signature, text)


@lru_cache(256)
def _root_of_row(hashes: bytes) -> bytes:
    return root([hashes[i : i + 32] for i in range(0, len(hashes), 32)])


def _hash_in(data: bytes, coordinate: Coordinate) -> bytes:
    level, index = coordinate
    start = (index << level % 8) & 255
    return _root_of_row(data[32 * start : 32 * (start + (1 << level % 8))])
