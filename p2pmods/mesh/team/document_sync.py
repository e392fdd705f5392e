"""Exchanges a team's document with teammates, redeems tickets, and follows the secret that the document names.

There is one exchange, `GetEntries`. Its receiver first requests whatever the sender has and it lacks, so one request
leaves both nodes with the same document, and the receiver decides whom it is talking to with the latest knowledge.

Nodes with the same secret use the mesh. When a link fails as if the secrets differed, the node connects to the
*entrance* at that address instead: a pool of links on the team's port that needs no secret, and serves nothing but
this exchange. That covers a new member, a CI job, and a member that was offline during a removal.

The secret alone does not entitle a node to a link. A node that is not a member gets a link on trial, which carries
only this exchange, until it has shown that it is a new member or has claimed a CI ticket.
"""

from __future__ import annotations

import math
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.backoff import Backoff, Retry
from p2pmods.base.concurrency.supervision import open_tasks, supervised
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import MalformedData, PeerError, PeerRefused, UserError, detached, problem_of
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.config.state.joined_swarms import new_secret
from p2pmods.config.values.values import parse_address
from p2pmods.mesh.membership.fallback_peers import neighbors
from p2pmods.mesh.team.rotation import ROSTER_REFRESH_INTERVAL, ROTATION_POLL_INTERVAL
from p2pmods.mesh.team.secret_rotation import (
    DIAL_TIMEOUT,
    RESPONSE_TIMEOUT,
    ROSTER_TIMEOUT,
    connect_member,
    own_addresses,
)
from p2pmods.protocol.identity.swarm import entrance
from p2pmods.protocol.team.edits import Editor, claim_for
from p2pmods.protocol.team.entries import (
    ID_SIZE,
    MAX_DOCUMENT,
    decode_entries,
    encode_entries,
    hash_secret,
    split_ids,
)
from p2pmods.protocol.team.messages import NOT_READY, REJECTED, EntriesFollow, GetEntries
from p2pmods.protocol.team.redemption import Refusal, check_claim, open_ticket
from p2pmods.version import installed_version

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any

    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.config.state.joined_swarms import PrivateSwarm
    from p2pmods.config.values.values import Address
    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.mesh import Mesh
    from p2pmods.mesh.team.rotation import Rotation, Teams
    from p2pmods.mesh.team.team_document import TeamDocument
    from p2pmods.protocol.team.document import Document
    from p2pmods.protocol.team.entries import Claim, Signed

MAX_PEERS: Final = 1024  # nodes whose last exchange is remembered
# Seconds after its start for which a node that needs the document waits for it: if no address responds, and at most.
MIN_CONTACT_WAIT: Final = 2.0
MAX_CONTACT_WAIT: Final = 8.0
SECOND_ANSWER_WAIT: Final = 0.25  # seconds; the first node to answer may be behind, or may have been removed

Version = tuple[bytes, bytes, bytes | None]  # a document's state, its digest and its secret

log = structlog.get_logger()


class DocumentSync:
    """Keeps `document` in step with the team until `stop` is called. Its tasks run in `nursery`.

    `refusals` has the latest reason of each member that did not accept this node. `is_current` says whether the node
    has exchanged the document with a member since it started.
    """

    def __init__(
        self,
        document: TeamDocument,
        mesh: Mesh,
        teams: Teams,
        rotation: Rotation,
        key: Callable[[], Ed25519PrivateKey],
        nursery: Tasks,
    ) -> None:
        self.document = document
        self.refusals: BoundedDict[str, PeerRefused] = BoundedDict(MAX_PEERS)
        self.is_current = False
        self._teams = teams
        self._rotation = rotation
        self._key = key
        self._nursery = nursery
        self._mesh = mesh
        self._scope = trio.CancelScope()
        self._changed = trio.Event()
        self._told: BoundedDict[str, Version] = BoundedDict(MAX_PEERS)  # the `_version` that each node has, or will
        self._untold: set[str] = set()  # nodes with which the last exchange failed
        self._busy: set[str | Address] = set()
        self._strangers = trio.CapacityLimiter(1)  # Anyone who has seen an invite can make this node verify entries.
        self._retry = Retry(f"switch to the secret of team {document.name}", Backoff(1.0))
        self._is_leaving = False
        self._state = document.current.state if document.current.entries else None
        self._open_entrance()
        self.move_to(mesh)
        nursery.start_soon(_run_in, self._scope, partial(supervised, "team document", self._run))

    def move_to(self, mesh: Mesh) -> None:
        """Exchange the document in the team's newest mesh. Call this before the mesh runs."""
        self._mesh = mesh
        mesh.links.on(GetEntries, partial(self._handle, mesh.links))
        mesh.links.on_seen.append(self._on_seen)
        mesh.on_other_secret.append(self._on_other_secret)
        if self._entrance.node_id != mesh.node_id:
            self._entrance_scope.cancel()
            self._open_entrance()
        mesh.links.side_pools[entrance(self.document.name, self.document.team_id).discovery_tag] = self._entrance
        mesh.add_addresses(map(parse_address, self.document.current.addresses))
        self._changed.set()

    def _open_entrance(self) -> None:
        self._entrance: Links = self._mesh.links.for_entrance(entrance(self.document.name, self.document.team_id))
        self._entrance_scope: trio.CancelScope = trio.CancelScope()
        self._entrance.on(GetEntries, partial(self._handle, self._entrance))
        self._nursery.start_soon(_run_in, self._entrance_scope, self._entrance.run)

    def _on_seen(self, node: str, _host: str) -> None:
        self._untold.discard(node)
        self._changed.set()

    async def run_trial(self, links: Links, node: str) -> None:
        await self._exchange(links, node, wants_claim=True)

    def stop(self) -> None:
        self._scope.cancel()
        self._entrance_scope.cancel()

    def on_change(self) -> None:
        """Close the links that the changed document forbids, and pass the change on."""
        if (state := self.document.current.state) != self._state:  # The refusals are older than what it knows now.
            self._state = state
            self.refusals.clear()
        for mesh in self._meshes():
            mesh.links.close_unwelcome()
            mesh.add_addresses(map(parse_address, self.document.current.addresses))
        self._changed.set()

    def on_new_ticket(self) -> None:
        """Try again to join, with the ticket that the team has now."""
        self.refusals.clear()
        self._told.clear()
        self._mesh.rediscover()

    def editor(self, document: Document) -> Editor:
        return Editor(document, self._key(), int(time.time()))

    async def wait_for_contact(self) -> None:
        """Wait until the node has exchanged the document with a member, unless none seems to be online."""
        answered_at = math.inf
        while not self.is_current or answered_at < math.inf:
            if (team := self._team) is None:
                return
            is_trying = self._busy or len(self._mesh.unreachable_addresses) < len(team.peers)
            deadline = self._mesh.created_at + (MAX_CONTACT_WAIT if is_trying else MIN_CONTACT_WAIT)
            if trio.current_time() >= min(deadline, math.inf if self._busy else answered_at + SECOND_ANSWER_WAIT):
                return
            await trio.sleep(ROTATION_POLL_INTERVAL)
            answered_at = min(answered_at, trio.current_time() if self.is_current else math.inf)

    async def exchange_with_all(self) -> dict[str, str | None]:
        """Exchange the document with the online members now. Return the reason for each failure, or None."""
        problems: dict[str, str | None] = {}

        async def exchange(node: str, links: Links) -> None:
            problems[node] = "it did not respond in time"
            with trio.move_on_after(ROSTER_TIMEOUT):
                problems[node] = await self._exchange(links, node)

        await self._follow()
        async with open_tasks() as tasks:
            for node, links in self._peers().items():
                if node in self.document.current.members:
                    tasks.start_soon(exchange, node, links)
        return problems

    async def refresh(self) -> None:
        """Get the latest document before an edit. A node that has just started first finds its teammates."""
        if len(self.document.current.members) > 1:
            await self.wait_for_contact()
            await self.exchange_with_all()
        await self._settle()

    async def announce_leaving(self) -> None:
        await self.refresh()
        self._is_leaving = True
        await self.document.merge(lambda document: self.editor(document).resign())
        await self._describe_self()
        await self.exchange_with_all()

    # The background task

    async def _run(self) -> None:
        while True:
            self._changed = trio.Event()
            await self._settle()
            await self._describe_self()
            await self._follow()
            for node, links in self._peers().items():
                if self._told.get(node) != self._version and node not in self._busy and node not in self._untold:
                    self._busy.add(node)
                    self._nursery.start_soon(self._tell, links, node)
            with trio.move_on_at(next_tick(ROSTER_REFRESH_INTERVAL)) as tick:
                await self._changed.wait()
            if tick.cancelled_caught:
                self._untold.clear()
            await trio.sleep(ROTATION_POLL_INTERVAL)  # This batches changes that arrive together.

    @property
    def _team(self) -> PrivateSwarm | None:
        team = self._teams.team(self.document.name)
        return team if team is not None and team.team_id == self.document.team_id else None

    @property
    def _version(self) -> Version:
        return self.document.current.state, self.document.current.digest, self.document.secret

    def _meshes(self) -> list[Mesh]:
        return [mesh for mesh in self._teams.meshes() if mesh.team_id == self.document.team_id]

    def _peers(self) -> dict[str, Links]:
        """Return the nodes to pass changes to, each with the best pool. A large team is connected by its links."""
        mesh = self._mesh
        peers = dict.fromkeys(neighbors(mesh.links, mesh.lookups.other_directors), mesh.links)
        peers |= dict.fromkeys(self._entrance.linked() & self.document.current.members, self._entrance)
        for other in (*self._meshes(), mesh):
            peers |= dict.fromkeys(other.links.linked(), other.links)
        return peers

    async def _settle(self) -> None:
        """As an administrator, write down the result of a merge for older nodes, and choose a secret for it."""
        mesh = self._mesh
        secret = new_secret()

        def change(document: Document) -> Document:
            if mesh.node_id not in document.admins & document.members:
                return document
            document, saved = self.editor(document).settle(secret), self.document.saved
            if document.policies.needs_merge and saved is not None and not self.document.policy_problem:
                return self.editor(document).set_policy(saved.text, mesh.context.names.own_name, is_merge=True)
            return document

        await self.document.merge(change, [secret])

    async def _describe_self(self) -> None:
        if self._mesh.node_id not in self.document.current.admitted:
            return

        def change(document: Document) -> Document:
            latest = document.policies.latest
            policy = b"" if latest is None or self.document.policy_problem else latest.signed.id
            name = self._mesh.context.names.own_name
            return self.editor(document).describe_self(name, installed_version(), policy, has_left=self._is_leaving)

        await self.document.merge(change)

    async def _follow(self) -> None:
        """Switch to the secret that the document names."""
        team, secret = self._team, self.document.secret
        if team is not None and secret not in (None, team.secret) and self._retry.is_due and not self._is_leaving:
            try:
                await self._rotation.follow(team.name, lambda: self.document.secret, self.document.current.members)
            except UserError as error:
                self._retry.failed(problem_of(error).text)
            else:
                self._retry.succeeded()

    async def _tell(self, links: Links, node: str) -> None:
        try:
            if await self._exchange(links, node) is not None:
                self._untold.add(node)
        finally:
            self._busy.discard(node)
            self._changed.set()

    def _on_other_secret(self, address: Address) -> None:
        if address not in self._busy:
            self._busy.add(address)
            self._nursery.start_soon(self._knock, self._entrance, address)

    async def _knock(self, links: Links, address: Address) -> None:
        """Exchange the document through the entrance of a node whose secret is not this node's."""
        try:
            with suppress(PeerError):
                await self._exchange(links, await links.dial(address, deadline=trio.current_time() + DIAL_TIMEOUT))
        finally:
            self._busy.discard(address)

    # The exchange

    async def _exchange(
        self, links: Links, node: str, *, is_reply: bool = False, wants_claim: bool = False
    ) -> str | None:
        """Request the entries and the secret that this node lacks. Return why that failed, or None.

        Unless `is_reply` is set, the peer also requests what it lacks. See `_fetch` for `wants_claim`.
        """
        if (team := self._team) is None:
            return "this node has left the team"
        try:
            if not (is_reply or wants_claim) and self._may_void_entries_of(node):
                with suppress(PeerRefused):
                    await self._fetch(links, node, team, is_reply=True)
            version = self._version
            head = await self._fetch(links, node, team, is_reply=is_reply, wants_claim=wants_claim)
        except PeerError as error:
            is_credible = node in self.document.current.members or not self.document.current.entries
            if isinstance(error, PeerRefused) and error.code in (NOT_READY, REJECTED) and is_credible:
                self.refusals[node] = detached(error)
            return str(error.reason)
        if not self.document.current.entries:
            return "it is not a member, or has an outdated document"
        await self._describe_self()  # A machine that has left and returned is a member once its profile says so.
        await self._follow()
        if not is_reply:  # After a reply, the peer has not requested this node's entries yet.
            self._told[node] = version
        if node in self.document.current.members:
            self.is_current = True
            self.refusals.pop(node, None)
        if links is not self._mesh.links and self._mesh.swarm.secret == self.document.secret:
            self._nursery.start_soon(connect_member, self._mesh, node, head.addresses)
        return None

    def _may_void_entries_of(self, node: str) -> bool:
        """Return whether `node` may not know the team's state. An older node then drops what a merge should keep."""
        document, told = self.document.current, self._told.get(node)
        is_job = node in self.document.jobs
        return bool(document.rolls.heads) and not is_job and (told is None or told[0] != document.state)

    async def _fetch(
        self, links: Links, node: str, team: PrivateSwarm, *, is_reply: bool, wants_claim: bool = False
    ) -> EntriesFollow:
        """Send one request, and merge the entries in the response. Raises PeerError.

        With `wants_claim`, the request lists an entry that does not exist. That makes even an older node send a
        request of its own, which has its claim, before it responds.
        """
        claim = None if team.ticket is None else claim_for(team.ticket, links.node_id)
        known = b"".join(self.document.current.entries) + bytes(ID_SIZE) * wants_claim
        request = GetEntries(known, hash_secret(self.document.secret or b""), claim, int(time.time()), is_reply)
        head, entries = await self._request(links, node, request)
        await self.document.merge(partial(_with_entries, entries, team, node, claim), [head.secret, team.secret])
        await self._settle()  # An older peer then gets the correction together with the entries that need it.
        return head

    async def _request(self, links: Links, node: str, request: GetEntries) -> tuple[EntriesFollow, list[Signed[Any]]]:
        """Send a request, and verify the signatures in the response. Raises PeerError."""
        timeout = RESPONSE_TIMEOUT * (1 if request.is_reply else 2)
        response = await links.request(node, request, deadline=trio.current_time() + timeout)
        if (
            not isinstance(response.message, EntriesFollow)
            or response.length is None
            or response.length > MAX_DOCUMENT
        ):
            await response.discard()
            raise PeerError(node, "unexpected response, or a document that is too large")
        body = b"".join([part async for part in response])
        try:
            return response.message, await trio.to_thread.run_sync(
                decode_entries, self.document.current.team_id, body
            )
        except MalformedData as error:
            log.info("rejected a team document from a peer", peer=node, reason=str(error))
            raise PeerError(node, str(error)) from error

    async def _handle(self, links: Links, call: PeerRequest) -> None:
        request: GetEntries = call.message
        known = split_ids(request.known)
        try:
            lacks_secret = self.document.secret is None and request.secret == self.document.current.secret
            if not request.is_reply and (lacks_secret or not known <= self.document.current.entries.keys()):
                await self._request_in_reply(links, call.peer)
            await self._note_job(call.peer, request.claim)
            await self._authorize(links.node_id, call.peer, request)
        except Refusal as refusal:
            await call.refuse(refusal.code, str(refusal))
            return
        document, version, mesh = self.document.current, self._version, self._mesh
        is_entitled = links.node_id in document.admitted and request.secret != document.secret
        body = encode_entries(signed for signed in document.entries.values() if signed.id not in known)
        head = EntriesFollow(self.document.secret if is_entitled else None, own_addresses(mesh))
        await call.reply_stream(head, len(body))
        await call.send(body)
        await call.end()
        self._told[call.peer] = version

    async def _request_in_reply(self, links: Links, node: str) -> None:
        """Request what `node` has and this node lacks, which may show that it is a member. Raises Refusal."""
        if node in self.document.current.members:
            await self._exchange(links, node, is_reply=True)
            return
        with trio.move_on_after(RESPONSE_TIMEOUT):
            async with self._strangers:
                await self._exchange(links, node, is_reply=True)
                return
        raise Refusal("this member is busy", NOT_READY)

    async def _note_job(self, node: str, claim: Claim | None) -> None:
        """Remember the CI ticket that `node` has claimed, and list that ticket if this node had not heard of it."""
        if node not in self.document.current.members:
            with suppress(Refusal):
                if (ticket := open_ticket(self.document.current, node, claim)).body.label:
                    self.document.jobs[node] = ticket.body.id
                    await self.document.merge(lambda document: document.merged([ticket]))

    async def _authorize(self, own_id: str, node: str, request: GetEntries) -> None:
        """Check that `node` may have the document and the secret, and admit it if it is new. Raises Refusal."""

        def admit(document: Document) -> Document:
            if node in document.members:
                return document
            if own_id not in document.members or any(item.code == REJECTED for item in self.refusals.values()):
                raise Refusal("this node is not a member", NOT_READY)
            ticket = check_claim(document, node, request.claim, clock=request.clock, now=int(time.time()))
            if ticket.body.label or node in document.admitted or request.claim is None:
                return document
            return self.editor(document).admit(request.claim)

        await self.document.merge(admit)
        admit(self.document.current)  # A removal may have arrived while that change was being saved.


def _with_entries(
    entries: Sequence[Signed[Any]], team: PrivateSwarm, sender: str, claim: Claim | None, document: Document
) -> Document:
    """Return `document` with the entries that `sender` has sent.

    A node accepts its first entries only from a member, and only if they are recent enough to confirm its own secret
    or ticket. A machine that was removed before the ticket was issued has no such entries.
    """
    merged = document.received(sender, entries)
    if document.entries:
        return merged
    if sender in merged.members:
        if team.ticket is None or team.secret != team.ticket.placeholder:
            return merged
        with suppress(Refusal):
            open_ticket(merged, "" if claim is None else claim.node, claim)
            return merged
    return document


async def _run_in(scope: trio.CancelScope, work: Callable[[], Any]) -> None:
    with scope:
        await work()
