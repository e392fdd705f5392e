"""The seeds of the tests that play random histories. Run more of them with P2PMODS_TEST_HISTORIES=200."""

from __future__ import annotations

import os


def seeds(count: int, *, first: int = 0) -> range:
    """Return `count` consecutive seeds, or as many as P2PMODS_TEST_HISTORIES says."""
    return range(first, first + int(os.environ.get("P2PMODS_TEST_HISTORIES", count)))
