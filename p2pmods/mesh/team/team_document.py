"""This node's copy of a team's document: it loads it, saves each change, and puts the change into effect."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.errors import MalformedData, UserError, problem_of
from p2pmods.base.problems import Problem
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.config.state.team_document import SavedDocument, SavedPolicy, document_path, read_policy_copy
from p2pmods.config.values.machine_labels import node_label
from p2pmods.config.values.team_policy import strictest_text
from p2pmods.protocol.identity.key import id_from_public_key
from p2pmods.protocol.team.document import Document
from p2pmods.protocol.team.entries import MAX_DOCUMENT, MAX_ENTRIES, Standing, decode_entries, encode_entries

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Iterator
    from pathlib import Path

    from p2pmods.config.state.joined_swarms import PrivateSwarm
    from p2pmods.store.index.audit import AuditLog

MAX_JOBS: Final = 4096  # CI jobs whose claims are remembered

log = structlog.get_logger()


class TeamDocument:
    """The document of `team`, starting with `saved`. `on_change` puts a new `saved` into effect.

    `current` has no entries until a teammate has sent them. `saved.secret` is the secret that it names, if this node
    has it.
    """

    def __init__(
        self,
        data: Path,
        team: PrivateSwarm,
        saved: SavedDocument | None,
        audit: AuditLog | None,
        on_change: Callable[[], Awaitable[None]],
    ) -> None:
        self.name, self.team_id = team.name, team.team_id
        self.saved = saved
        self.current = Document(id_from_public_key(team.team_id))
        self.jobs: BoundedDict[str, bytes] = BoundedDict(MAX_JOBS)  # the ID of the CI ticket that each has claimed
        self._audit = audit
        self._data = data
        self._on_change = on_change
        self._lock = trio.Lock()
        self._is_written = True
        if saved is not None:
            self._load(saved)

    def _load(self, saved: SavedDocument) -> None:
        """Derive the policy from the signed entries again, because another release may have saved it."""
        with suppress(MalformedData):
            self.current = self.current.merged(decode_entries(self.current.team_id, saved.entries))
        if self.current.entries:
            self.saved = self._to_saved(self.current, saved.secret)
            copy = read_policy_copy(self._data, self.name)
            self._is_written = self.saved == saved and copy is not None and copy.policies == saved.policies
            return
        # The last good policy stays in effect until a teammate has sent the entries.
        self.saved = replace(saved, problem=saved.problem or f"{document_path(self._data, self.name)} is damaged")
        log.warning("the team's document is damaged; will get a new copy", team=self.name, reason=self.saved.problem)

    @property
    def has_policy(self) -> bool:
        """Whether any policy of the team applies, if only the last good one."""
        return self.saved is not None and bool(self.saved.policies)

    @property
    def secret(self) -> bytes | None:
        secret = None if self.saved is None else self.saved.secret
        return secret if secret is not None and self.current.names_secret(secret) else None

    @property
    def policy_problem(self) -> str | None:
        """Why this release cannot apply the latest policy, or None if it does."""
        return None if self.saved is None else self.saved.problem or None

    async def edit(self, change: Callable[[Document], Document], secret: bytes | None = None) -> None:
        """Make a change of this node's own, which has no effect unless it can be saved. Raises UserError."""
        await self._update(change, [secret], is_own=True)

    async def merge(self, change: Callable[[Document], Document], secrets: Iterable[bytes | None] = ()) -> None:
        """Apply a teammate's change, even if the disk is full. Of `secrets`, keep the one that the result names."""
        await self._update(change, secrets, is_own=False)

    async def _update(
        self, change: Callable[[Document], Document], secrets: Iterable[bytes | None], *, is_own: bool
    ) -> None:
        async with self._lock:
            old, new = self.current, change(self.current)
            secret = next((item for item in (self.secret, *secrets) if item and new.names_secret(item)), None)
            if not new.entries or (new is old and secret == self.secret and self._is_written):
                return
            with trio.CancelScope(shield=True):
                saved = await trio.to_thread.run_sync(self._to_saved, new, secret)
                try:
                    await trio.to_thread.run_sync(self._write, saved, len(new.entries))
                except UserError as error:
                    if is_own:
                        raise
                    if self._is_written:
                        log.warning("a change to the team is in effect, but not saved", reason=problem_of(error).text)
                    self._is_written = False
                self.current, self.saved = new, saved
                await self._on_change()
                await trio.to_thread.run_sync(self._log_changes, old, new)

    def _to_saved(self, document: Document, secret: bytes | None) -> SavedDocument:
        # A key whose admission a removal has voided has no seat, so only this node knows that it was once trusted.
        known = {*document.seats, *self.current.seats, *(() if self.saved is None else self.saved.removed)}
        removed = frozenset(node for node in known if not document.may_sign(node))
        policies, problem = _parse_policies(document)
        if (problem or not policies) and self.saved is not None:  # The last good ones stay in effect.
            policies = tuple(dict.fromkeys((*self.saved.policies, *policies)))
        try:
            text = strictest_text([item.text for item in policies] or [""])
        except ValueError:  # They do not fit into one policy, but they all apply.
            text = policies[-1].text
        entries = encode_entries(document.entries.values())
        return SavedDocument(self.name, self.team_id, entries, secret, text, policies, removed, problem)

    def _write(self, saved: SavedDocument, count: int) -> None:
        if len(saved.entries) > MAX_DOCUMENT or count > MAX_ENTRIES:
            raise UserError(f"the document of team {self.name} is too large", hint="create a new team")
        try:
            saved.write(self._data)
        except OSError as error:
            path = document_path(self._data, self.name)
            raise UserError(f"cannot write {path}: {error.strerror or error}") from error
        self._is_written = True

    def _log_changes(self, old: Document, new: Document) -> None:
        if self._audit is None:
            return
        for change, node in _member_changes(old, new):
            self._audit.team_changed(self.name, change, node, new.name(node) or old.name(node))
        known = {edit.name for edit in old.policies.applied}
        for edit in (edit for edit in new.policies.applied if edit.name not in known):
            policy = edit.signed.body
            self._audit.team_changed(self.name, "policy", policy.author, policy.name, id=edit.signed.id.hex())
            log.info("the team's policy has changed", team=self.name, by=policy.author)


def _parse_policies(document: Document) -> tuple[tuple[SavedPolicy, ...], str]:
    """Return the effective policies that this release can parse, and why it cannot parse another one."""
    policies = []
    problem = ""
    for edit in {edit.text: edit for edit in document.policies.applied}.values():
        body = edit.signed.body
        try:
            policies.append(SavedPolicy(edit.text, node_label(body.author, {body.author: body.name})))
        except ValueError as error:
            problem = Problem.parse(str(error)).text
    return tuple(policies), problem


def _member_changes(old: Document, new: Document) -> Iterator[tuple[str, str]]:
    yield from (("joined", node) for node in sorted(new.members - old.members))
    for node in sorted(old.members - new.members):
        yield "left" if new.standing(node) == Standing.LEFT else "waiting" if node in new.waiting else "removed", node
    yield from (("appointed", node) for node in sorted(new.admins - old.admins))
    yield from (("dismissed", node) for node in sorted(old.admins - new.admins))
