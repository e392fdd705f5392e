"""Chooses the variants of a slow test that the gate leaves to `.ci/run long`.

The gate runs every row of every `parametrize` table, but not every combination of several tables, and only the first
quarter of the values of `seed`. With the `first_variant` marker, it runs only that one.
"""

from __future__ import annotations

import math
from collections import defaultdict
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    import pytest

SEED_SHARE: Final = 0.25


def redundant_variants(items: Iterable[pytest.Item]) -> Iterator[pytest.Item]:
    """Yield the slow tests among `items` that other variants of the same test stand in for."""
    tests = defaultdict(list)
    for item in items:
        if hasattr(item, "callspec") and item.get_closest_marker("slow") and not item.get_closest_marker("long"):
            tests[item.nodeid.partition("[")[0]].append(item)
    for variants in tests.values():
        is_sampled = variants[0].get_closest_marker("first_variant")
        kept = variants[:1] if is_sampled else _covering(_with_first_seeds(variants))
        yield from (item for item in variants if item not in kept)


def _with_first_seeds(variants: list[Any]) -> list[Any]:
    if ["seed"] not in _tables(variants[0]):
        return variants
    seeds = list(dict.fromkeys(item.callspec.params["seed"] for item in variants))
    first = seeds[: math.ceil(len(seeds) * SEED_SHARE)]
    return [item for item in variants if item.callspec.params["seed"] in first]


def _covering(variants: list[Any]) -> list[Any]:
    """Return a few variants that together have every row."""
    new_rows = {item: _rows(item) for item in variants}
    kept = []
    while any(new_rows.values()):
        best = max(new_rows, key=lambda item: len(new_rows[item]))
        kept.append(best)
        new_rows = {item: rows - new_rows[best] for item, rows in new_rows.items()}
    return kept


def _rows(item: Any) -> set[object]:
    """Return the variant's row in each table. Variants share their values, which need not be hashable."""
    return {tuple((name, id(item.callspec.params[name])) for name in names) for names in _tables(item)}


def _tables(item: Any) -> list[list[str]]:
    """Return the names of the parameters in each table. A parametrized fixture is a table too."""
    headers = [mark.args[0] for mark in item.iter_markers("parametrize")]
    tables = [names.replace(",", " ").split() if isinstance(names, str) else list(names) for names in headers]
    return tables + [[name] for name in item.callspec.params if not any(name in names for names in tables)]
