"""Helpers for asserting on human-readable output without depending on its layout."""

from __future__ import annotations


def squeezed(text: str) -> str:
    """Return `text` with one space between the columns of each line, and without indentation."""
    return "\n".join(" ".join(line.split()) for line in text.splitlines())


def row(text: str, label: str) -> str:
    """Return the value of the only row that has this label."""
    [value] = [
        line.strip().removeprefix(label) for line in text.splitlines() if line.strip().startswith(f"{label}  ")
    ]
    return value.strip()


def is_one_error(text: str) -> bool:
    """Report whether `text` is one error line, followed by at most one `hint:` line."""
    first, *rest = text.splitlines()
    return first.startswith("p2pmods: ") and len(rest) <= 1 and all(line.startswith("hint: ") for line in rest)
