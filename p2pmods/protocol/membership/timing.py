"""The intervals, timeouts and fan-outs of SWIM and Lifeguard. Some depend on the number of members.

SWIM: Das, Gupta and Motivala, 2002. Lifeguard: Dadgar, Phillips and Currey, 2017.
"""

from __future__ import annotations

import math
from typing import Final

PROBE_INTERVAL: Final = 1.0  # seconds
IDLE_INTERVAL: Final = 8.0  # seconds between probes while idle; they are most of the CPU time of an idle node
IDLE_AFTER: Final = 60.0  # seconds without a membership update after which a node is idle
MIN_PROBE_TIMEOUT: Final = 0.5  # seconds to wait for a direct ack before probing indirectly
MAX_PROBE_TIMEOUT: Final = 2.0
INDIRECT_PROBES: Final = 3
GOSSIP_INTERVAL: Final = 0.2  # seconds between rounds while there are updates to send
GOSSIP_FANOUT: Final = 3
REVIVE_INTERVAL: Final = 10.0  # seconds between pings to dead members
ALONE_REVIVE_INTERVAL: Final = 2.0  # seconds between such pings if all others are dead: this node is probably cut off
CONFIRMATIONS: Final = 3  # independent confirmations that reduce a suspicion's timeout to its minimum
# seconds; the minimum suspicion timeout with up to ten members
_SUSPICION_FACTOR: Final = 4.0
# the longest suspicion timeout, as a multiple of the shortest
_SUSPICION_MAX_MULTIPLIER: Final = 6.0
_RETRANSMIT_FACTOR: Final = 4


def min_suspicion_timeout(members: int) -> float:
    """Return the minimum seconds that a suspect has to refute: 4·max(1, log10 N) for N members."""
    return _SUSPICION_FACTOR * max(1.0, math.log10(max(members, 1)))


def suspicion_timeout(members: int, confirmations: int) -> float:
    """Return the seconds from the first accusation until a suspect is declared dead.

    Without confirmations this is six times the minimum, since a single accuser may itself be slow. It is the minimum
    if the swarm is too small for anyone to confirm.
    """
    minimum = min_suspicion_timeout(members)
    wanted = min(CONFIRMATIONS, members - 2)  # neither the suspect nor the first accuser can confirm
    if wanted < 1 or confirmations >= wanted:
        return minimum
    shrunk = math.log(confirmations + 1) / math.log(wanted + 1)
    return minimum * (_SUSPICION_MAX_MULTIPLIER - (_SUSPICION_MAX_MULTIPLIER - 1) * shrunk)


def transmissions(members: int) -> int:
    """Return how many times one node sends each membership update."""
    return _RETRANSMIT_FACTOR * math.ceil(math.log10(members + 1))


def probe_timeout(slowest_round_trip: float) -> float:
    """Return the seconds to wait for a direct ack, before the local health multiplier is applied."""
    return min(max(MIN_PROBE_TIMEOUT, slowest_round_trip), MAX_PROBE_TIMEOUT)


def probe_deadline(timeout: float) -> float:
    """Return the seconds from the first ping until the probe fails. At least half are left for indirect probes."""
    return max(PROBE_INTERVAL, 2 * timeout)
