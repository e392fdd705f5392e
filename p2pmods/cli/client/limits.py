"""How long a command waits for its node. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandLimits:
    """Longer bears a slower machine, and keeps the user waiting for a node that hangs."""

    first_look: float = 0.2  # without an answer, until the lock is asked whether a node runs at all
    health: float = 5.0  # for the first answer of one that does
    answer: float = 60.0  # between two bytes of any other
    upload: float = 600.0  # the same while the node reads all of a large zip, and may ask the checksum database
    verify: float = 24 * 3600.0  # the same while it reads its store, which takes hours on a slow disk
    start: float = 60.0  # until a new node is ready: it may have to rebuild a large index; then it is killed
    stop: float = 15.0  # until it has ended, for which it takes 10 s at most to write; then it is killed
    busy: float = 30.0  # for another command's node to become ready or to end, with a new start after each …
    between_starts: float = 0.5  # … pause of this length


LIMITS: Final = CommandLimits()
