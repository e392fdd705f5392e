"""What goes when there is one more than there may be."""

from __future__ import annotations

from p2pmods.util.bounded_dict import BoundedDict


def test_what_was_set_longest_ago_goes() -> None:
    table: BoundedDict[str, int] = BoundedDict(2)
    table["a"], table["b"] = 1, 2
    table["a"] = 3
    table["c"] = 4
    assert dict(table) == {"a": 3, "c": 4}
