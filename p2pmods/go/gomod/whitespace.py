"""Go's strings.Fields and strings.TrimSpace.

Python's equivalents cannot be used, because they also treat four control characters as white space.
"""

from __future__ import annotations

import re
from typing import Final

_SPACE: Final = "\t\n\v\f\r \x85\xa0\u1680\u2028\u2029\u202f\u205f\u3000" + "".join(map(chr, range(0x2000, 0x200B)))
_FIELD: Final = re.compile(f"[^{_SPACE}]+")


def fields(text: str) -> list[str]:
    """Split `text` around runs of white space (strings.Fields)."""
    return _FIELD.findall(text)


def trim_space(text: str) -> str:
    """Return `text` without leading and trailing white space (strings.TrimSpace)."""
    return text.strip(_SPACE)


def has_space(text: str) -> bool:
    """Return whether `text` contains white space."""
    return any(character in _SPACE for character in text)
