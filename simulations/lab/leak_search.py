"""Search captured traffic for a module's name, which may be encoded."""

from __future__ import annotations

import base64
import mmap
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pathlib import Path


_PHASES: Final = 3  # In base64, a text can start at any of the three positions in a group of bytes.


def text_needles(text: str) -> list[bytes]:
    """Return the byte strings to search for to find `text` in plain text, hex or base64."""
    data = text.encode()
    return [data, data.hex().encode(), *_base64(data)]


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
