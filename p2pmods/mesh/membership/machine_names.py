"""Exchanges machine names and p2pmods versions with peers.

A node sends its name only to teammates and to peers on its own network. A host name often identifies a person, so the
public swarm gets only a name that the user has set. A name is what a machine claims about itself over its own link,
so it proves nothing. Only a team's roster passes names on.
"""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING, Final

import trio

from p2pmods import __version__
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.saved_names import parse_names
from p2pmods.config.state.state_file import StateFile
from p2pmods.config.values.machine_labels import name_from_hostname, unambiguous_names
from p2pmods.mesh.messages import Identify

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from p2pmods.mesh.links.incoming_request import PeerRequest
    from p2pmods.mesh.links.pool import Links

MAX_NODES: Final = 1024  # nodes whose names are remembered
HOST_NAME_INTERVAL: Final = 30.0  # seconds between checks of this machine's host name; new links get the current one
DIAL_INTERVAL: Final = 2.0  # seconds between dials of members whose names are unknown
SAVE_DELAY: Final = 0.25  # seconds; batches the names of nodes that arrive together into one write
STARTUP_DELAY: Final = 60.0  # seconds after the start during which no link is opened just to learn a name


def own_name(setting: str | None) -> str:
    """Return this machine's name, given the `name` setting."""
    return name_from_hostname(socket.gethostname()) if setting is None else setting


class MachineNames:
    """The names of this machine and its peers. All meshes of a node share one instance."""

    def __init__(self, data: Path, name: str | None) -> None:
        """Load the saved names from `data`. `name` is the setting: None for the host name, or "" for no name."""
        self.file = StateFile(data, DeclaredFile.NAMES)
        self._setting = name
        self.unsaved = trio.Event()
        self._passing: set[str] = set()  # the nodes whose names stay in memory
        self._names: BoundedDict[str, str] = BoundedDict(MAX_NODES)
        self._names.update(self.file.load(parse_names) or {})
        self._versions: BoundedDict[str, str] = BoundedDict(MAX_NODES)
        self._neighbors: BoundedDict[str, None] = BoundedDict(MAX_NODES)

    @property
    def own_name(self) -> str:
        """This machine's name, or "" if it has none."""
        return own_name(self._setting)

    @property
    def public_name(self) -> str | None:
        """The name for the public swarm, or None if this machine has only its host name."""
        return self._setting

    def add_neighbor(self, node: str) -> None:
        """Record that `node` may exchange names with this one, whether or not it has sent one."""
        self._neighbors[node] = None

    def is_neighbor(self, node: str) -> bool:
        """Return whether `node` has been seen in a team or on this machine's network. Its link may have closed."""
        return node in self._neighbors or bool(self.of(node))

    def learn(self, node: str, identity: Identify, *, may_save: bool = True) -> None:
        """Record a node's version and name. If it withholds its name, keep the one that it sent in another swarm."""
        self._versions[node] = identity.version
        if identity.name is not None and identity.name != self._names.get(node, ""):
            if not may_save and node not in self._names:
                self._passing = {node, *self._passing.intersection(self._names)}
            self._names[node] = identity.name
            self.unsaved.set()
        if may_save and node in self._passing:
            self._passing.remove(node)
            self.unsaved.set()

    async def save(self) -> None:
        """Write new names to disk, for commands and for the next start."""
        if self.unsaved.is_set():
            self.unsaved = trio.Event()
            named = {node: name for node, name in self._names.items() if name and node not in self._passing}
            await trio.to_thread.run_sync(self.file.save, named)

    def knows(self, node: str) -> bool:
        """Return whether `node` has ever sent a name, or has identified itself without one during this run."""
        return node in self._names or node in self._versions

    def of(self, node: str) -> str:
        """Return the name that the node has sent, or ""."""
        return self._names.get(node, "")

    def version(self, node: str) -> str | None:
        """Return the node's p2pmods version, or None if it has not sent it."""
        return self._versions.get(node)

    def display_names(self, nodes: Iterable[str]) -> dict[str, str]:
        """Return the names to show for `nodes`, with duplicates made distinct."""
        return unambiguous_names(self._names, nodes, self.own_name)


class Identification:
    """Sends this node's version to each peer of one mesh, and exchanges names with the peers that may see them.

    `may_see_name(local address, peer's address)` selects those peers. `members` returns the nodes to identify; any of
    them that never had a link is dialed for that purpose, one at a time.
    """

    def __init__(
        self,
        links: Links,
        names: MachineNames,
        may_see_name: Callable[[str, str], bool],
        members: Callable[[], Iterable[str]] = tuple,
        *,
        is_public: Callable[[], bool] = lambda: False,
    ) -> None:
        self._is_public = is_public
        self._members = members
        self._links = links
        self._names = names
        self._may_see_name = may_see_name
        links.on(Identify, self._handle_identify)

    def identify_to(self, node: str) -> None:
        """Identify this node to `node` over the existing link."""
        may_see_name = self._may_see_name(self._links.local_host(node), self._links.host(node) or "")
        name = self._names.public_name if self._is_public() else self._names.own_name
        self._links.notify_nowait(node, Identify(__version__, name if may_see_name else None))

    async def identify_unlinked_members(self, delay: float = STARTUP_DELAY, interval: float = DIAL_INTERVAL) -> None:
        """Dial each unidentified member once to learn its name. Run until canceled."""
        tried: set[str] = set()
        await trio.sleep(delay)
        while True:
            unknown = {node for node in self._members() if not self._names.knows(node)}
            tried &= unknown
            if node := min(unknown - tried, default=None):
                tried.add(node)
                # The new link also triggers `identify_to`, which sends the name.
                await self._links.notify(node, Identify(__version__, None))
            await trio.sleep(interval if node else delay)

    async def run(self, interval: float = HOST_NAME_INTERVAL) -> None:
        """Save peers' names, and identify this node again whenever its name changes. Run until canceled."""
        name = None
        try:
            while True:
                previous, name = name, self._names.own_name
                if name != previous:
                    self._names.learn(self._links.node_id, Identify(__version__, name))
                    for node in self._links.linked():
                        self.identify_to(node)
                await self._names.save()
                with trio.move_on_at(next_tick(interval)):
                    await self._names.unsaved.wait()
                    await trio.sleep(SAVE_DELAY)
        finally:
            with trio.CancelScope(shield=True):
                await self._names.save()

    async def _handle_identify(self, call: PeerRequest) -> None:
        identity: Identify = call.message
        # Otherwise, a remote peer could impersonate a nearby machine.
        may_see_name = self._may_see_name(call.local_host, call.host)
        if may_see_name:
            self._names.add_neighbor(call.peer)
        may_save = self._links.rules.confinement is None
        self._names.learn(
            call.peer, identity if may_see_name else Identify(identity.version, None), may_save=may_save
        )
        await trio.lowlevel.checkpoint()
