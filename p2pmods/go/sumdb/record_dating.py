"""Dating of records by the log's growth.

If a signed tree head was seen on some day, all its records existed on that day. A record's number therefore gives a
lower bound on its age, which nobody can backdate.
"""

from __future__ import annotations

import json
import math
from dataclasses import dataclass, field
from datetime import date
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData

if TYPE_CHECKING:
    from collections.abc import Mapping

MAX_DAYS: Final = 400  # Days of history to keep. More than the longest cooldown.
MAX_GROWTH: Final = 64 << 10  # Bytes of the saved file. Each day takes about 30.


@dataclass(frozen=True, slots=True)
class LogGrowth:
    """The history of a log's size. `sizes` maps each UTC day, as `date.toordinal`, to the largest tree seen on it."""

    sizes: Mapping[int, int] = field(default_factory=dict)

    def with_head(self, size: int, day: int) -> LogGrowth:
        """Return a copy that includes a tree head seen on `day`, or `self` if that adds nothing."""
        if size <= self.sizes.get(day, 0):
            return self
        return LogGrowth(dict(sorted({**self.sizes, day: size}.items())[-MAX_DAYS:]))

    def first_day(self, record: int, *, today: int) -> int | None:
        """Return the first day on which `record` is known to have existed, or None if there is none up to `today`.

        A log only grows. So a day that has a larger tree than a later day was recorded by a wrong clock, as was any
        day after `today`. Days after `today` are ignored, and the search backward stops at the first inconsistent
        day.
        """
        found, size_after = None, math.inf
        for day in sorted((day for day in self.sizes if day <= today), reverse=True):
            if not record < self.sizes[day] <= size_after:
                break
            found, size_after = day, self.sizes[day]
        return found


def format_growth(growth: LogGrowth) -> bytes:
    """Serialize `growth` as JSON."""
    sizes = {date.fromordinal(day).isoformat(): size for day, size in growth.sizes.items()}
    return json.dumps({"format": 1, "sizes": sizes}, indent=1).encode()


def parse_growth(data: bytes) -> LogGrowth:
    """Parse the output of `format_growth`. Raises MalformedData."""
    try:
        sizes = {date.fromisoformat(day).toordinal(): int(size) for day, size in json.loads(data)["sizes"].items()}
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise MalformedData("growth", "expected a JSON object that maps dates to sizes") from error
    return LogGrowth(sizes)
