"""Carries out the commands that edit a team's document. Each raises UserError, and then has changed nothing."""

from __future__ import annotations

import secrets
import time
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError, printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.config.state.joined_swarms import MAX_HOST_LENGTH, MAX_TICKET_ADDRESSES, format_invite, new_secret
from p2pmods.config.values.machine_labels import MIN_REVOKED_PREFIX, find_member, node_label
from p2pmods.config.values.team_patterns import NO_PATTERNS
from p2pmods.config.values.tickets import SEED_SIZE
from p2pmods.config.values.values import Address, parse_address
from p2pmods.mesh.team.rotation import offline_members
from p2pmods.protocol.identity.key import node_id
from p2pmods.protocol.team.document import MAX_OPEN_TICKETS
from p2pmods.protocol.team.edits import Editor, root_key

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from p2pmods.base.reports.rotation import RotationReport
    from p2pmods.base.reports.team import IssuedInvite
    from p2pmods.config.state.joined_swarms import PrivateSwarm
    from p2pmods.config.values.tickets import Ticket
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.mesh.team.document_sync import DocumentSync
    from p2pmods.mesh.team.roster import Roster
    from p2pmods.protocol.team.document import Document

MAX_OWN_ADDRESSES: Final = 3  # in a ticket; the others are those of teammates
MAX_REPEATED_ADDRESSES: Final = 2  # in a ticket, of those that were given for earlier tickets


class Administration:
    """The edits that the node of `mesh` can make to `team`."""

    def __init__(self, team: PrivateSwarm, sync: DocumentSync, mesh: Mesh, roster: Roster) -> None:
        self.name, self.node_id, self.refresh = team.name, mesh.node_id, sync.refresh
        self._team = team
        self._sync = sync
        self._document = sync.document
        self._mesh = mesh
        self._roster = roster

    async def found(self, code: str) -> None:
        """Create the document of a new team, with this node as its administrator and its patterns in the policy."""
        text = f'private = "{self._team.all_patterns}"\n'.replace("\\", "\\\\") if self._team.all_patterns else ""

        def change(document: Document) -> Document:
            if document.entries:
                raise UserError(f"team {self.name} already exists")
            document = self._as_root(document, code).appoint(self.node_id)
            document = self._sync.editor(document).name_secret(self._team.secret)
            return self._sync.editor(document).set_policy(text, self._mesh.context.names.own_name)

        await self._document.edit(change, self._team.secret)

    async def invite(self, lifetime: int, label: str, addresses: Sequence[Address]) -> IssuedInvite:
        """Issue an invite that expires after `lifetime` seconds, or a CI value if there is a `label`.

        The present members learn `addresses` too, and later invites repeat them.
        """
        issued: list[Ticket] = []
        given = [str(address) for address in addresses if len(address.host) <= MAX_HOST_LENGTH]

        def change(document: Document) -> Document:
            labels = _ci_values(document).values()
            if label and (label in labels or len(labels) >= MAX_OPEN_TICKETS):
                cause = f"a CI value named {label}" if label in labels else f"{MAX_OPEN_TICKETS} CI values"
                advice = f"remove the old one with `{suggest(f'team remove {label}')}`, or choose another label"
                raise UserError(f"team {self.name} already has {cause}", hint=advice)
            document, ticket = self._sync.editor(document).invite(secrets.token_bytes(SEED_SIZE), lifetime, label)
            issued.append(ticket)
            return self._sync.editor(document).add_addresses(given)

        await self._edit("invite", change)
        saved, ticket = self._document.saved, issued[0]
        private = NO_PATTERNS if saved is None else saved.policy.private
        invited = replace(self._team, peers=self._addresses(addresses), ticket=ticket)
        return {
            "invite": format_invite(invited.with_patterns(private, is_shared=True)),
            "expires": ticket.expires or None,
        }

    def _addresses(self, given: Sequence[Address]) -> tuple[Address, ...]:
        """Return where a new member may find the team: at this node, earlier addresses and recent members."""
        members = sorted(self._roster.members.items(), key=lambda item: -item[1].last_seen)
        others = [
            end for node, item in members if node in self._document.current.members for end in item.endpoints[:1]
        ]
        own = self._mesh.local_addresses.team_endpoints[:MAX_OWN_ADDRESSES]
        found = (
            *given,
            *(Address(endpoint.host, endpoint.port) for endpoint in own),
            *map(parse_address, self._document.current.addresses[:MAX_REPEATED_ADDRESSES]),
            *(Address(endpoint.host, endpoint.port) for endpoint in others),
        )
        return tuple(item for item in dict.fromkeys(found) if len(item.host) <= MAX_HOST_LENGTH)[
            :MAX_TICKET_ADDRESSES
        ]

    async def remove(self, names: Sequence[str], *, is_online_only: bool) -> RotationReport:
        """Remove machines and CI values, void the other invites, and change the secret.

        If `is_online_only` is set, all offline members except administrators are removed too.
        """
        secret, removed = new_secret(), list[str]()

        def change(document: Document) -> Document:
            tickets = _ci_values(document)
            current = _names(document) | tickets
            settled = document.rolls.removals.keys() - document.rolls.unreviewed() - document.waiting.keys()
            others = _labeled(document, document.non_members - settled)
            found = (find_member(name, current, others, min_prefix=MIN_REVOKED_PREFIX) for name in names)
            removed.extend(dict.fromkeys(found))
            for node in removed:
                self._check_removable(document, node)
            if is_online_only:
                removed.extend(sorted(document.members - document.admins - self._mesh.lookups.online - set(removed)))
            nodes = [node for node in removed if node not in tickets]
            return self._sync.editor(document).remove(
                nodes, [bytes.fromhex(i) for i in removed if i in tickets], secret
            )

        told = await self._edit("remove members", change, secret)
        offline = offline_members(self._roster, [node for node, problem in told.items() if problem is None])
        offline = [member for member in offline if member["node_id"] in self._document.current.members]
        return {"out": next(iter(removed), None), "told": told, "revoked": removed, "offline": offline}

    def _check_removable(self, document: Document, node: str) -> None:
        if node == self.node_id:
            raise UserError(
                "cannot remove this machine itself", hint=f"leave the team with `{suggest('team leave')}`"
            )
        if node in document.admins:
            advice = f"first run `{suggest(f'team admin remove {node[:8]}')}`, which needs the recovery code"
            raise UserError(f"cannot remove {_label(document, node)}: it is an administrator", hint=advice)

    async def approve(self, names: Sequence[str]) -> dict[str, str | None]:
        """Make members of machines that wait for approval or were removed. Return what `set_policy` does."""
        secret = new_secret()

        def change(document: Document) -> Document:
            removed = _labeled(document, document.non_members.intersection(document.rolls.removals))
            nodes = [find_member(name, _labeled(document, document.waiting), removed) for name in names]
            return self._sync.editor(document).approve(nodes, self._document.secret or secret)

        return await self._edit("approve members", change, secret)

    async def set_policy(self, text: str, replaced: str | None = None) -> dict[str, str | None]:
        """Replace the policy with a valid one. Return why it did not reach each online member, or None if it did.

        `replaced` is the text that the user has seen, if any.
        """

        def change(document: Document) -> Document:
            if replaced is not None and (saved := self._document.saved) is not None and saved.text != replaced:
                cause = f"the policy of team {self.name} has just changed"
                raise UserError(f"policy not set: {cause}", hint="run the command again to see the new difference")
            return self._sync.editor(document).set_policy(text, self._mesh.context.names.own_name)

        return await self._edit("set the policy", change)

    async def set_admin(self, name: str, code: str, *, is_admin: bool) -> str:
        """Appoint or dismiss an administrator with the recovery code. Return its ID."""
        secret, found = new_secret(), list[str]()

        def change(document: Document) -> Document:
            root = self._as_root(document, code)
            found.append(node := find_member(name, _names(document), _labeled(document, document.non_members)))
            if is_admin and document.is_appointed(node) and node not in document.admins:  # It has resigned.
                root = replace(root, document=root.dismiss(node, secret))
            if is_admin:
                return root.appoint(node)
            if not document.is_appointed(node):
                raise UserError(f"{_label(document, node)} is not an administrator")
            if not document.admins & document.members - {node}:
                advice = f"first appoint another one with `{suggest('team admin add NAME')}`"
                raise UserError(f"cannot dismiss {_label(document, node)}: it is the last administrator", hint=advice)
            return root.dismiss(node, secret)

        await self._edit(None, change, secret)
        return found[0]

    def _as_root(self, document: Document, code: str) -> Editor:
        key = root_key(code)
        if node_id(key) != document.team_id:
            raise UserError(
                f"that is not the recovery code of team {self.name}",
                hint="enter the 32 characters that `p2pmods team create` printed",
            )
        return Editor(document, key, int(time.time()))

    async def _edit(
        self, action: str | None, change: Callable[[Document], Document], secret: bytes | None = None
    ) -> dict[str, str | None]:
        """Edit the latest document, and send the result to the online members. `action` needs an administrator."""

        def checked(document: Document) -> Document:
            name = self.name
            # The recovery code works on a machine that a stolen administrator has removed.
            if self.node_id not in document.members and (action is not None or not document.entries):
                raise UserError(f"this machine is not a member of team {name}", hint=f"run `{suggest('status')}`")
            if action is not None and self.node_id not in document.admins:
                admins = [_label(document, node) for node in document.admins & document.members]
                raise not_admin_error(name, action, admins)
            return change(document)

        await self._sync.refresh()
        await self._document.edit(checked, secret)
        return await self._sync.exchange_with_all()


def not_admin_error(team: str, action: str, admins: Sequence[str]) -> UserError:
    """Return the error for a member that may not do `action`. `admins` are the labels of those that may."""
    recover = f"with the recovery code, `{suggest('team admin add NAME')}` appoints another administrator"
    advice = f"ask {' or '.join(sorted(admins)[:5])}" if admins else recover
    return UserError(f"only an administrator of team {printable(team)} can {action}", hint=advice)


def _names(document: Document) -> dict[str, str]:
    return _labeled(document, document.members | document.admins)


def _labeled(document: Document, nodes: Iterable[str]) -> dict[str, str]:
    return {node: document.name(node) for node in nodes}


def _label(document: Document, node: str) -> str:
    return node_label(node, {node: document.name(node)})


def _ci_values(document: Document) -> dict[str, str]:
    return {signed.body.id.hex(): signed.body.label for signed in document.invitations if signed.body.label}
