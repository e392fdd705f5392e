"""The states of a claim, and the only ways between them. `claimant.py` says what is sent on the way."""

from __future__ import annotations

from enum import Enum, auto
from typing import Final


class ClaimState(Enum):
    SETTLING = auto()  # the node has just started, or its network changed
    ASKING = auto()  # there is no source yet
    QUEUED = auto()  # in a crowd, until it is time to ask again
    RECEIVING = auto()  # from providers, or from a fetcher
    FETCHING = auto()  # from upstream, under a lease
    DELAYED = auto()  # about to go upstream alone, after a random delay that spreads the load
    ALONE = auto()  # from upstream, for this node only
    ENDED = auto()


class Change(Enum):
    SETTLED = auto()  # the node had time to meet others, or has waited for its turn
    NAMED = auto()  # a home names a source
    PUT_OFF = auto()  # a home says to ask later
    GRANTED = auto()  # a home grants the lease
    SENT_AWAY = auto()  # a home says to fetch alone, a little later
    GAVE_UP = auto()  # no home helps, the time is over, or the lease is
    WOKE = auto()  # the node slept
    MOVED = auto()  # its network changed
    OVER = auto()


SETTLING, ASKING, QUEUED, RECEIVING, FETCHING, DELAYED, ALONE, ENDED = ClaimState
UNDECIDED: Final = (SETTLING, ASKING, QUEUED, RECEIVING, DELAYED)

# A state that a row does not name stays as it is.
TRANSITIONS: Final[dict[Change, dict[ClaimState, ClaimState]]] = {
    Change.SETTLED: dict.fromkeys((SETTLING, QUEUED), ASKING),
    Change.PUT_OFF: dict.fromkeys((ASKING, RECEIVING), QUEUED),
    Change.NAMED: dict.fromkeys((ASKING, RECEIVING, FETCHING), RECEIVING),
    Change.GRANTED: dict.fromkeys((ASKING, RECEIVING), FETCHING),
    Change.SENT_AWAY: dict.fromkeys((ASKING, RECEIVING), DELAYED),
    Change.GAVE_UP: dict.fromkeys((*UNDECIDED, FETCHING), ALONE),
    Change.WOKE: {QUEUED: ASKING, RECEIVING: ASKING, FETCHING: ALONE},
    Change.MOVED: dict.fromkeys((*UNDECIDED, FETCHING, ALONE), SETTLING),
    Change.OVER: dict.fromkeys(ClaimState, ENDED),
}
