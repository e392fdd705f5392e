"""What a node of commit 1c2a612 derives from a team's entries. It must stay as it is, to stand for those nodes."""

from __future__ import annotations

from p2pmods.protocol.team import entries as kinds
from p2pmods.protocol.team.entries import Standing, hash_ids


class OlderView:
    def __init__(self, team_id, entries):
        self.team_id, self.entries = team_id, set(entries)
        self.terms = {}
        for signed in self._of(kinds.Appointment):
            if signed.signer == team_id:
                self.terms[signed.body.node] = max(signed.body.term, self.terms.get(signed.body.node, 0))
        self.admins = {node for node, term in self.terms.items() if term % 2}
        rolls = self._rolls()
        covered = {other for roll in rolls for other in roll.body.covers}
        self.heads = [roll for roll in rolls if roll.id not in covered]
        self.state = hash_ids(roll.id for roll in self.heads)
        self.revoked = {ticket for roll in self.heads for ticket in roll.body.revoked}
        secrets = [signed for signed in self._authorized(kinds.SecretHash) if signed.body.state == self.state]
        self.secret = max(secrets, key=lambda signed: signed.id).body.digest if secrets else None
        self.members = self._members()
        policies = [item for item in self._authorized(kinds.Policy) if item.body.epoch <= sum(self.terms.values())]
        latest = max(policies, key=lambda i: (i.body.epoch, i.body.number, i.body.author, i.id), default=None)
        self.policy = "" if latest is None else latest.body.text

    def _of(self, kind):
        return [signed for signed in self.entries if isinstance(signed.body, kind)]

    def _has_authority(self, signed):
        signer = signed.signer
        return signer == self.team_id or (signer in self.admins and signed.entry.term == self.terms[signer])

    def _authorized(self, kind):
        return list(filter(self._has_authority, self._of(kind)))

    def _rolls(self):
        rolls = sorted(self._authorized(kinds.Roll), key=lambda roll: (roll.body.serial, roll.id))
        kept = [roll for roll in rolls if roll.signer == self.team_id]
        for admin in self.admins:
            own = [roll for roll in rolls if roll.signer == admin]
            previous = max((roll.body.previous for roll in own), default=0)
            kept += [roll for roll in own if roll.body.serial > previous][-4:]
        return kept

    def _members(self):
        lists = [{seat.node: seat.standing for seat in roll.body.seats} for roll in self.heads]
        listed = {node for seats in lists for node in seats}
        seated = self.admins | {node for node in listed if all(seats.get(node) == Standing.MEMBER for seats in lists)}
        valid = [
            signed
            for signed in self._of(kinds.Admission)
            if signed.invitation.body.state == self.state and self._has_authority(signed.invitation)
        ]
        while new := {signed.body.claim.node for signed in valid if signed.signer in seated} - seated:
            seated |= new
        profiles = sorted(self._of(kinds.Profile), key=lambda signed: (signed.body.serial, signed.id))
        has_left = {signed.signer: signed.body.has_left for signed in profiles}
        return {node for node in seated if not has_left.get(node)}
