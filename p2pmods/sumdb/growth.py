"""Date the records of a log: those in a signed tree head that was seen on some day were there on that day.

So a record's number tells how old it is at least, and nobody can backdate it.
"""

from __future__ import annotations

import json
import math
from dataclasses import dataclass, field
from datetime import date
from typing import TYPE_CHECKING, Final

from p2pmods.errors import MalformedData

if TYPE_CHECKING:
    from collections.abc import Mapping

MAX_DAYS: Final = 400  # kept: more than the longest cooldown
MAX_GROWTH: Final = 64 << 10  # bytes of the file; a day takes some 30


@dataclass(frozen=True, slots=True)
class LogGrowth:
    """`sizes`: the largest tree that was seen on each day. Days are UTC, in the count of `date.toordinal`."""

    sizes: Mapping[int, int] = field(default_factory=dict)

    def with_head(self, size: int, day: int) -> LogGrowth:
        """The same with a tree head that was seen on `day`. Returns `self` when it tells nothing new."""
        if size <= self.sizes.get(day, 0):
            return self
        return LogGrowth(dict(sorted({**self.sizes, day: size}.items())[-MAX_DAYS:]))

    def first_day(self, record: int, *, today: int) -> int | None:
        """The first day on which `record` is known to have been in the log; None when on no day until `today`.

        A log only grows. So a day before one with a smaller tree was noted by a wrong clock, as was one after today,
        and neither counts.
        """
        found, size_after = None, math.inf
        for day in sorted((day for day in self.sizes if day <= today), reverse=True):
            if not record < self.sizes[day] <= size_after:
                break
            found, size_after = day, self.sizes[day]
        return found


def format_growth(growth: LogGrowth) -> bytes:
    """The JSON in which it is kept."""
    sizes = {date.fromordinal(day).isoformat(): size for day, size in growth.sizes.items()}
    return json.dumps({"format": 1, "sizes": sizes}, indent=1).encode()


def parse_growth(data: bytes) -> LogGrowth:
    """The inverse of `format_growth`. Raises MalformedData."""
    try:
        sizes = {date.fromisoformat(day).toordinal(): int(size) for day, size in json.loads(data)["sizes"].items()}
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise MalformedData("growth", "expected a JSON object that maps dates to sizes") from error
    return LogGrowth(sizes)
