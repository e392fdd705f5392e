"""The conditions of a virtual network: loss, delay and corruption."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from random import Random

IP_AND_UDP: Final = 28  # Header bytes per datagram: IPv4 and UDP.
_RETRANSMIT_DELAY: Final = 0.2  # Seconds until TCP first retransmits a lost segment.
_MAX_RETRANSMITS: Final = 8  # A link that loses a segment this many times is broken.


@dataclass(frozen=True, slots=True)
class Conditions:
    """Network conditions. Probabilities are from 0 to 1, and delays are one-way, in seconds.

    A datagram can be lost, duplicated or have one bit flipped. With probability `reorder`, it arrives up to `late`
    seconds later. A link loses nothing: loss only delays its messages.
    """

    loss: float = 0.0
    duplicate: float = 0.0
    corrupt: float = 0.0
    reorder: float = 0.0
    late: float = 0.05
    min_delay: float = 0.0002
    max_delay: float = 0.002
    # Maximum random delay in seconds before a link message is handled, which reorders messages as tasks can.
    jumble: float = 0.0

    def __post_init__(self) -> None:
        if not all(0 <= p <= 1 for p in (self.loss, self.duplicate, self.corrupt, self.reorder)):
            raise ValueError("a probability must be between 0 and 1")
        if not 0 < self.min_delay <= self.max_delay or self.late < 0:
            raise ValueError("delays must be positive, and min_delay at most max_delay")

    def delay(self, rng: Random) -> float:
        """Return the delay of one datagram."""
        late = rng.uniform(0, self.late) if rng.random() < self.reorder else 0.0
        return rng.uniform(self.min_delay, self.max_delay) + late

    def copies(self, rng: Random) -> int:
        """Return how many times one datagram arrives."""
        if rng.random() < self.loss:
            return 0
        return 2 if rng.random() < self.duplicate else 1

    def corrupted(self, data: bytes, rng: Random) -> bytes:
        """Return `data` as it arrives, possibly with a flipped bit."""
        if not data or rng.random() >= self.corrupt:
            return data
        at = rng.randrange(len(data))
        return data[:at] + bytes([data[at] ^ (1 << rng.randrange(8))]) + data[at + 1 :]

    def link_delay(self, rng: Random) -> float | None:
        """Return the delay of one message on a link, or None if TCP gives up."""
        total = rng.uniform(self.min_delay, self.max_delay)
        for attempt in range(_MAX_RETRANSMITS):
            if rng.random() >= self.loss:
                return total
            total += _RETRANSMIT_DELAY * 2**attempt
        return None


LAN: Final = Conditions()
