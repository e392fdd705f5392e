"""Keys and builders for team documents."""

from __future__ import annotations

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from p2pmods.protocol.identity.key import node_id
from p2pmods.protocol.team.document import Document
from p2pmods.protocol.team.edits import Editor, claim_for, format_recovery_code, root_key
from p2pmods.protocol.team.redemption import check_claim

NOW, DAY = 1_800_000_000, 86400
CODE = format_recovery_code(bytes(20))
ROOT = root_key(CODE)
TEAM = node_id(ROOT)
KEYS = [Ed25519PrivateKey.from_private_bytes(bytes([i]) * 32) for i in range(100)]
ANN, BOB, CY, EVE, MALLORY = KEYS[:5]
IDS = {key: node_id(key) for key in KEYS}


def secret(number):
    return bytes([number]) * 32


def edit(document, key, now=NOW):
    return Editor(document, key, now)


def admit(document, admitter, ticket, key, now=NOW):
    claim = claim_for(ticket, IDS[key])
    check_claim(document, IDS[key], claim, clock=now, now=now)
    return edit(document, admitter, now).admit(claim)


def office(*members):
    """Return a team that Ann administers, and the ticket with which the members joined."""
    document = edit(edit(Document(TEAM), ROOT).appoint(IDS[ANN]), ANN).name_secret(secret(0))
    document, ticket = edit(document, ANN).invite(b"t" * 16, 7 * DAY, "")
    for key in members:
        document = admit(document, ANN, ticket, key)
    return document, ticket
