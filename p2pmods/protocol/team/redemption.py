"""Decides whether a node that is not a member may have a team's document and secret."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData, P2pmodsError
from p2pmods.protocol.team.document import MAX_MEMBERS
from p2pmods.protocol.team.entries import Standing, open_claim
from p2pmods.protocol.team.messages import NOT_READY, REJECTED

if TYPE_CHECKING:
    from p2pmods.protocol.team.document import Document
    from p2pmods.protocol.team.entries import Claim, Invitation, Signed

MAX_CLOCK_ERROR: Final = 300  # seconds by which two clocks may differ without being mentioned
# The refusal of a key in `Document.waiting`. Older nodes show the text only if its code is REJECTED.
NEEDS_APPROVAL: Final = "it waits for an administrator's approval, because it joined while a member was being removed"


class Refusal(P2pmodsError):
    """A member's reason for not answering a node. `code` is NOT_READY or REJECTED."""

    def __init__(self, text: str, code: int = REJECTED) -> None:
        super().__init__(text)
        self.code = code


def check_claim(document: Document, node: str, claim: Claim | None, *, clock: int, now: int) -> Signed[Invitation]:
    """Return the ticket that lets `node` in. Raises Refusal.

    `now` is this member's Unix time, which decides whether a ticket has expired. `clock` is that of `node`.
    """
    try:
        signed = open_ticket(document, node, claim)
    except Refusal as refusal:
        if node in document.waiting:
            raise Refusal(NEEDS_APPROVAL) from None
        if document.standing(node) == Standing.REMOVED and refusal.code == REJECTED:
            raise Refusal("an administrator has removed this machine") from None
        raise
    if not signed.body.label:
        _check_time(signed.body, clock, now)
        if len(document.members) >= MAX_MEMBERS:
            raise Refusal(f"the team already has {MAX_MEMBERS} members")
    return signed


def open_ticket(document: Document, node: str, claim: Claim | None) -> Signed[Invitation]:
    """Return the ticket in the claim of `node` if it is valid, whether or not it has expired. Raises Refusal."""
    if claim is None or claim.node != node:
        raise Refusal("this machine is not a member")
    try:
        signed = open_claim(document.team_id, claim)
    except MalformedData:
        raise Refusal("the invite's signature is invalid") from None
    ticket, signer = signed.body, signed.signer
    # The root signs a CI ticket again when it dismisses the ticket's signer.
    for candidate in (signed, *(other for other in document.invitations if other.body == ticket)):
        if document.is_open(candidate):
            return candidate
    if ticket.label and ticket.id in document.rolls.revoked:
        raise Refusal(f"an administrator has removed the CI value {ticket.label}")
    is_new_admin = signed.entry.term % 2 == 1 and signed.entry.term > document.terms.get(signer, 0)
    if not (is_new_admin or document.has_authority(signed)):
        raise Refusal("the invite is not from a current administrator")
    is_later = ticket.state != document.state and all(
        roll.body.serial < ticket.issued for roll in document.rolls.heads
    )
    if is_new_admin or is_later:
        raise Refusal("this member has not heard of the latest change to the team", NOT_READY)
    raise Refusal("the invite is void, because the team's secret was changed after it was issued")


def _check_time(ticket: Invitation, clock: int, now: int) -> None:
    """Accept a clock that is wrong by less than the ticket's lifetime."""
    if now < ticket.issued - max(ticket.expires - ticket.issued, MAX_CLOCK_ERROR):
        raise Refusal(
            f"the invite was issued at {utc(ticket.issued)}, but the teammate's clock says {utc(now)}, so its "
            "clock or the administrator's is wrong"
        )
    if now >= ticket.expires:
        disagreement = f", according to a teammate whose clock says {utc(now)}" * (abs(clock - now) > MAX_CLOCK_ERROR)
        raise Refusal(f"the invite expired at {utc(ticket.expires)}{disagreement}")


def utc(at: float) -> str:
    return datetime.fromtimestamp(at, UTC).strftime("%Y-%m-%d %H:%M UTC")
