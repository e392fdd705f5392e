"""What machines are called. A node tells its name only to members of a swarm of its own and to its own network.

A name is what a machine says of itself over its own link, and proves nothing. No node passes on another one's.
"""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods import __version__
from p2pmods.config.machine_names import FILE_NAME, name_of_host, read_names, told_apart
from p2pmods.config.secret_files import write_own
from p2pmods.mesh.messages import Identify
from p2pmods.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.links.request import PeerRequest

MAX_NODES: Final = 1024  # whose names are kept
LOOK: Final = 2.0  # seconds between two looks at this machine's host name
BETWEEN_SAVES: Final = 0.25  # seconds in which the names of a room that arrives together gather
ARRIVING: Final = 60.0  # seconds after the start in which no link is made only for a name

log = structlog.get_logger()


class MachineNames:
    """The names of this machine and its peers, which all meshes of a node share."""

    def __init__(self, data: Path, name: str | None) -> None:
        """`name` is the setting: None for the host name, "" for none."""
        self._data = data
        self._setting = name
        self.unsaved = trio.Event()
        self._names: BoundedDict[str, str] = BoundedDict(MAX_NODES)
        self._names.update(read_names(data))
        self._versions: BoundedDict[str, str] = BoundedDict(MAX_NODES)

    @property
    def own(self) -> str:
        """This machine's name, "" without one."""
        return name_of_host(socket.gethostname()) if self._setting is None else self._setting

    def learn(self, node: str, told: Identify) -> None:
        """`node` told this of itself. A name that it told in another swarm stays where it tells none."""
        self._versions[node] = told.version
        if told.name is not None and told.name != self._names.get(node, ""):
            self._names[node] = told.name
            self.unsaved.set()

    async def save(self) -> None:
        """Keep what is new for commands, and for the next start."""
        if self.unsaved.is_set():
            self.unsaved = trio.Event()
            named = {node: name for node, name in self._names.items() if name}
            try:
                await trio.to_thread.run_sync(write_own, self._data / FILE_NAME, named)
            except OSError as error:
                log.debug("failed to save machine names", reason=str(error))

    def knows(self, node: str) -> bool:
        """Whether it has told its name at any time, or lately that it has none."""
        return node in self._names or node in self._versions

    def version(self, node: str) -> str | None:
        """The version of p2pmods there, None if not told."""
        return self._versions.get(node)

    def shown(self, nodes: Iterable[str]) -> dict[str, str]:
        """See `told_apart`."""
        return told_apart(self._names, nodes, self.own)


class Identification:
    """Tells each peer of one mesh this node's version, and exchanges names with colleagues and the own network: where
    `is_close(local address, peer's address)`. Those of `members` that never had a link get one for that, in turn."""

    def __init__(
        self,
        links: Links,
        names: MachineNames,
        is_close: Callable[[str, str], bool],
        members: Callable[[], Iterable[str]] = tuple,
    ) -> None:
        self._members = members
        self._links = links
        self._names = names
        self._is_close = is_close
        links.on(Identify, self._learn)

    def tell(self, node: str) -> None:
        """Tell `node`, over the present link to it."""
        is_close = self._is_close(self._links.here(node), self._links.host(node) or "")
        self._links.notify_nowait(node, Identify(__version__, self._names.own if is_close else None))

    async def meet_the_rest(self, after: float = ARRIVING, every: float = LOOK) -> None:
        """Until cancelled. Each is tried once."""
        tried: set[str] = set()
        await trio.sleep(after)
        while True:
            unknown = {node for node in self._members() if not self._names.knows(node)}
            tried &= unknown
            if node := min(unknown - tried, default=None):
                tried.add(node)
                await self._links.notify(node, Identify(__version__, None))  # a new link is told the name too
            await trio.sleep(every if node else after)

    async def run(self, every: float = LOOK) -> None:
        """Tell all again when this machine's name changes, and save what they told, until cancelled."""
        name = None
        try:
            while True:
                before, name = name, self._names.own
                if name != before:
                    self._names.learn(self._links.node_id, Identify(__version__, name))
                    for node in self._links.linked():
                        self.tell(node)
                await self._names.save()
                with trio.move_on_after(every):
                    await trio.sleep(BETWEEN_SAVES)
                    await self._names.unsaved.wait()
        finally:
            with trio.CancelScope(shield=True):
                await self._names.save()

    async def _learn(self, call: PeerRequest) -> None:
        told: Identify = call.message
        is_close = self._is_close(call.here, call.host)  # or else a stranger could call itself as a colleague
        self._names.learn(call.peer, told if is_close else Identify(told.version, None))
        await trio.lowlevel.checkpoint()
