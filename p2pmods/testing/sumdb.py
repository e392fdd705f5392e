"""An in-memory checksum database that can grow, fork and misbehave on demand. The demo uses it too."""

from __future__ import annotations

import base64
import hashlib
from functools import lru_cache
from typing import TYPE_CHECKING

from p2pmods.base.errors import MalformedData
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.sumdb.note import Signer, make_signer
from p2pmods.go.sumdb.records import Record, format_lookup, lookup_path
from p2pmods.go.sumdb.tiles import Tile, parse_tile_path, width_in
from p2pmods.go.sumdb.tlog import EMPTY_ROOT, HASH_SIZE, Tree, format_tree, node_hash

if TYPE_CHECKING:
    from collections.abc import Callable

SumdbResponse = tuple[int, bytes]  # HTTP status and body

_FOUND = 200
_NOT_FOUND = 404


class ForkableLog:
    """The log of the checksum database `name`, signed with a key derived from `seed`.

    `respond` returns what the real database would over HTTP. The methods from `roll_back` to `change` inject faults,
    and `clear_faults` removes them. `requests` lists every requested path, in order.
    """

    def __init__(self, name: str = "sum.example.org", seed: bytes | str = b"") -> None:
        text = seed.encode() if isinstance(seed, str) else seed
        self._signer = make_signer(name, hashlib.sha256(b"forkable log\0" + name.encode() + b"\0" + text).digest())
        self._signing = self._signer
        self._levels: list[bytearray] = [bytearray()]  # the hashes of all complete subtrees of 2**i records
        self._texts: list[bytes] = []
        self._ids: dict[str, int] = {}
        self._forks = 0
        self._visible_size: int | None = None
        self._changes: dict[str, Callable[[SumdbResponse], SumdbResponse]] = {}
        self.requests: list[str] = []

    @property
    def name(self) -> str:
        return self._signer.verifier.name

    @property
    def verifier_key(self) -> str:
        """The key in the `name+hash+key` format of GOSUMDB."""
        return str(self._signer.verifier)

    @property
    def size(self) -> int:
        """The number of records."""
        return len(self._texts)

    def add(self, module: ModuleVersion, zip_h1: str | None, mod_h1: str | None) -> int:
        """Append the record for `module` unless it already has one, and return the record's ID."""
        lines = []
        if zip_h1 is not None:
            lines.append(f"{module.path} {module.version} {zip_h1}\n")
        if mod_h1 is not None:
            lines.append(f"{module.path} {module.version}/go.mod {mod_h1}\n")
        return self.add_text(module, "".join(lines).encode())

    def add_text(self, module: ModuleVersion, text: bytes) -> int:
        """Like `add`, but with exactly this record text, which may be malformed."""
        name = lookup_path(module)
        self._append(name, text)
        return self._ids[name]

    def grow(self, count: int) -> list[ModuleVersion]:
        """Append `count` records for made-up modules, and return those modules. In a fork, they get different
        hashes.
        """
        fillers = [_filler(number, self._forks) for number in range(self.size, self.size + count)]
        for module, text in fillers:
            self._append(str(module), text)  # The name needs no escaping.
        return [module for module, _ in fillers]

    def tree(self, size: int | None = None) -> Tree:
        """Return the tree of the first `size` records, or of all records by default."""
        size = self.size if size is None else size
        root, end = b"", size
        for level, hashes in enumerate(self._levels):
            if size >> level & 1:
                end -= 1 << level
                start = (end >> level) * HASH_SIZE
                subtree = bytes(hashes[start : start + HASH_SIZE])
                root = node_hash(subtree, root) if root else subtree
        return Tree(size, root or EMPTY_ROOT)

    def head(self, size: int | None = None) -> bytes:
        """Return the signed note for `tree(size)`."""
        return self._signing.sign(format_tree(self.tree(size)))

    def tile(self, tile: Tile) -> bytes:
        """Return the bytes of `tile`, or only its beginning if the log is still too short."""
        start = tile.index * 256 * HASH_SIZE
        level = self._levels[8 * tile.level] if 8 * tile.level < len(self._levels) else b""
        return bytes(level[start : start + tile.size])

    def respond(self, path: str) -> SumdbResponse:
        """Return the status and body for `path`: `supported`, `latest`, `lookup/…` or `tile/…`.

        The path may start with `/sumdb/<name>/`.
        """
        path = path.removeprefix(f"/sumdb/{self.name}").lstrip("/")
        self.requests.append(path)
        response = self._correct_response(path)
        for prefix, change in self._changes.items():
            if path.startswith(prefix):
                response = change(response)
        return response

    def fork(self, at: int | None = None) -> ForkableLog:
        """Return a log with the same key that shares the first `at` records with this one and then diverges."""
        size = self.size if at is None else at
        other = ForkableLog(self.name)
        other._signer = other._signing = self._signer
        other._forks = self._forks + 1
        other._levels = [hashes[: (size >> level) * HASH_SIZE] for level, hashes in enumerate(self._levels)]
        other._texts = self._texts[:size]
        other._ids = {name: number for name, number in self._ids.items() if number < size}
        return other

    def roll_back(self, size: int | None) -> None:
        """Serve only the first `size` records from now on, or all of them again if `size` is None."""
        self._visible_size = size

    def sign_with(self, signer: Signer | None) -> None:
        """Sign with `signer` from now on, or with the log's own key again if it is None."""
        self._signing = signer or self._signer

    def cosign(self) -> None:
        """Add a second, 3.3 kB signature to every tree head, as the public database does."""
        signature = base64.b64encode(
            b"\xc9\x87\x40\x7f" + bytes(8) + hashlib.shake_128(b"ML-DSA").digest(2420)
        ).decode()
        line = f"— {self.name} {signature}\n".encode()
        for prefix in ("latest", "lookup/"):
            self.change(
                prefix, lambda response: (response[0], response[1] + line if response[0] == _FOUND else response[1])
            )

    def flip(self, prefix: str, bit: int = 0) -> None:
        """Flip one bit in every response for a path that starts with `prefix`."""
        self.change(prefix, lambda response: (response[0], _flipped(response[1], bit)))

    def omit(self, prefix: str) -> None:
        """Respond with 404 to every path that starts with `prefix`."""
        self.change(prefix, lambda _: (_NOT_FOUND, b"not found\n"))

    def fail(self, prefix: str, status: int) -> None:
        """Respond with `status` to every path that starts with `prefix`."""
        self.change(prefix, lambda _: (status, b"out of order\n"))

    def replace(self, prefix: str, body: bytes) -> None:
        """Respond with 200 and `body` (such as a login page) to every path that starts with `prefix`."""
        self.change(prefix, lambda _: (_FOUND, body))

    def change(self, prefix: str, change: Callable[[SumdbResponse], SumdbResponse]) -> None:
        """Apply `change` to every response for a path that starts with `prefix`."""
        self._changes[prefix] = change

    def clear_faults(self) -> None:
        """Remove all injected faults."""
        self._changes.clear()
        self._visible_size = None
        self._signing = self._signer

    def _append(self, name: str, text: bytes) -> None:
        if name in self._ids:
            return
        number = self._ids[name] = len(self._texts)
        self._texts.append(text)
        new = hashlib.sha256(b"\x00" + text).digest()
        for level in range(64):
            if level == len(self._levels):
                self._levels.append(bytearray())
            hashes = self._levels[level]
            hashes += new
            if not number >> level & 1:
                return
            new = node_hash(bytes(hashes[-2 * HASH_SIZE : -HASH_SIZE]), new)

    def _correct_response(self, path: str) -> SumdbResponse:
        size = self.size if self._visible_size is None else min(self._visible_size, self.size)
        kind, _, rest = path.partition("/")
        if path == "supported":
            return _FOUND, b""
        if path == "latest":
            return _FOUND, self.head(size)
        if kind == "lookup" and self._ids.get(rest, size) < size:
            number = self._ids[rest]
            return _FOUND, format_lookup(Record(number, self._texts[number]), self.head(size))
        if kind == "tile":
            return self._tile_response(rest, size)
        return _NOT_FOUND, b"not found: no such module version\n"

    def _tile_response(self, path: str, size: int) -> SumdbResponse:
        is_data = path.startswith("8/data/")
        try:
            tile = parse_tile_path(path.replace("8/data/", "8/0/", 1) if is_data else path)
        except MalformedData as error:
            return 400, str(error).encode()
        if width_in(tile.position, size) < tile.width:
            return _NOT_FOUND, b"not found: no such tile yet\n"
        if is_data:
            start = tile.index * 256
            return _FOUND, b"".join(text + b"\n" for text in self._texts[start : start + tile.width])
        return _FOUND, self.tile(tile)


@lru_cache(4096)
def _filler(number: int, forks: int) -> tuple[ModuleVersion, bytes]:
    """Return a made-up module and the text of its record."""
    module = ModuleVersion("example.com/filler", f"v0.{number}.0")
    name = f"{module.path} {module.version}"
    zip_h1, mod_h1 = (_fake_h1(f"{module} {forks} {kind}") for kind in ("zip", "mod"))
    return module, f"{name} {zip_h1}\n{name}/go.mod {mod_h1}\n".encode()


def _fake_h1(text: str) -> str:
    return f"h1:{base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()}"


def _flipped(body: bytes, bit: int) -> bytes:
    changed = bytearray(body)
    if changed:
        changed[bit // 8 % len(changed)] ^= 1 << bit % 8
    return bytes(changed)
