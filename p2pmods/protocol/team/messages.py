"""The messages with which nodes exchange a team's document, which use the numbers 120 and 121."""

from typing import Final

from p2pmods.protocol.identity.records import Endpoint
from p2pmods.protocol.identity.swarm import SECRET_SIZE
from p2pmods.protocol.membership.messages import MAX_ADDRESSES
from p2pmods.protocol.team.entries import ID_SIZE, MAX_ENTRIES, MAX_NUMBER, Claim
from p2pmods.protocol.wire.codec import at_most, between, checked, message, size
from p2pmods.protocol.wire.events import FIRST_MESSAGE_CODE

# The refusals of GetEntries.
NOT_READY: Final = FIRST_MESSAGE_CODE  # Another member may know better, or this one may later.
REJECTED: Final = FIRST_MESSAGE_CODE + 1  # The sender is no member and has no valid ticket. The text says why.


@message(120)
class GetEntries:
    """Request for the entries whose IDs are not in the concatenation `known`. The response is EntriesFollow.

    `secret` is the hash of the sender's secret, and `clock` its Unix time. If the sender has something that the
    receiver lacks, the receiver first sends a GetEntries of its own, with `is_reply` set.
    """

    known: bytes = checked(at_most(MAX_ENTRIES * ID_SIZE))
    secret: bytes = checked(size(ID_SIZE))
    claim: Claim | None
    clock: int = checked(between(0, MAX_NUMBER))
    is_reply: bool


@message(121)
class EntriesFollow:
    """Response with a body: the entries. `secret` is the team's if the requester lacks it.

    `addresses` are where the responder listens.
    """

    secret: bytes | None = checked(size(SECRET_SIZE), is_secret=True)
    addresses: tuple[Endpoint, ...] = checked(at_most(MAX_ADDRESSES))
