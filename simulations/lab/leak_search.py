"""Search captured traffic for a module's name in every encoding in which it could appear."""

from __future__ import annotations

import base64
import mmap
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

from p2pmods.go.gomod.module import escape_path

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.protocol.identity.swarm import Swarm

_PHASES: Final = 3  # In base64, a text can start at any of the three positions in a group of bytes.


def needles(module: ModuleVersion, swarms: Iterable[Swarm], digests: Iterable[bytes] = ()) -> dict[str, list[bytes]]:
    """Return the byte strings to search for, by encoding.

    The name that is searched for is the last element of the module path. `digests` are the hashes of the module's
    files.
    """
    token = module.path.rpartition("/")[2]
    escaped = escape_path(module.path).rpartition("/")[2]
    found = {
        "raw": [token.encode()],
        "escaped": [escaped.encode()],
        "url": [quote(f"/{token}@", safe="").encode(), quote(f"/{escaped}", safe="").encode()],
        "base64": [text for form in (token, escaped) for text in _base64(form.encode())],
        "hex": [token.encode().hex().encode(), token.encode().hex().upper().encode()],
    }
    names = (str(module), f"{module}/go.mod", module.path, f"{module.path}@latest")
    for swarm in swarms:
        keys = _hashes(swarm.directory_key(name) for name in names)
        found.setdefault(f"hashed in {swarm.name}", []).extend(keys)  # A swarm may have had several secrets.
    found["files' hashes"] = _hashes(digests)
    return found


def text_needles(text: str) -> list[bytes]:
    """Return the byte strings to search for to find `text` in plain text, hex or base64."""
    return _hashes([text.encode()])


def _hashes(hashes: Iterable[bytes]) -> list[bytes]:
    return [form for digest in hashes for form in (digest, digest.hex().encode(), *_base64(digest))]


def _base64(data: bytes) -> list[bytes]:
    """Return the base64 forms of `data` within a longer text, without the characters that adjacent bytes affect."""
    texts = []
    for before in range(_PHASES):
        encoded = base64.b64encode(bytes(before) + data)
        first = (0, 2, 3)[before]
        last = (before + len(data)) * 8 // 6
        texts.append(encoded[first:last])
        texts.append(base64.urlsafe_b64encode(bytes(before) + data)[first:last])
    return list(dict.fromkeys(texts))


def count(file: Path, forms: dict[str, list[bytes]]) -> dict[str, int]:
    """Return how often each form occurs in the file."""
    if not file.exists() or not file.stat().st_size:
        return dict.fromkeys(forms, 0)
    with file.open("rb") as opened, mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ) as data:
        return {form: sum(_count(data, text) for text in texts) for form, texts in forms.items()}


def _count(data: mmap.mmap, text: bytes) -> int:
    total, at = 0, data.find(text)
    while at >= 0:
        total, at = total + 1, data.find(text, at + 1)
    return total
