"""BoundedDict drops an entry when it is full."""

from __future__ import annotations

from p2pmods.base.util.bounded_dict import BoundedDict


def test_least_recently_set_entry_is_dropped() -> None:
    table: BoundedDict[str, int] = BoundedDict(2)
    table["a"], table["b"] = 1, 2
    table["a"] = 3
    table["c"] = 4
    assert dict(table) == {"a": 3, "c": 4}
