"""The steps of the demo. Each step checks that what it prints is true."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol

import trio

from p2pmods.cli.client.sessions import open_session
from p2pmods.cli.demo.world import DATABASE, FORGED, HONEST, ask
from p2pmods.cli.report.session_summary import summary
from p2pmods.cli.terminal.output import plural, say, table
from p2pmods.control.reports import why_report
from p2pmods.errors import UserError, printable
from p2pmods.gomod.module import FileKey, FileKind

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.cli.demo.world import DemoWorld
    from p2pmods.gomod.module import ModuleVersion
    from p2pmods.node import Node

REFUSED: Final = 403
LOOK: Final = 0.02  # Seconds between polls.


@dataclass(frozen=True, slots=True)
class DemoNode:
    """One node of the demo, which stands for a machine."""

    name: str
    node: Node
    running: RunningNode
    stop: trio.CancelScope


class Start(Protocol):
    """Starts a node that is configured with the addresses of `peers`."""

    async def __call__(self, name: str, *known: DemoNode) -> DemoNode: ...


class Story:
    """Runs the steps of the demo, and raises UserError if one fails.

    `download(url)` downloads the modules through a proxy and returns an error message, or "" on success.
    """

    def __init__(
        self,
        world: DemoWorld,
        download: Callable[[str], str],
        client: str,
        start: Start,
        stop_upstream: Callable[[], Awaitable[None]],
    ) -> None:
        self._world = world
        self._download = download
        self._client = client
        self._start = start
        self._stop_upstream = stop_upstream
        self._names: dict[str, str] = {}
        self._asked = 0  # Number of requests that the upstream had received when the step began.

    async def tell(self, *, has_go: bool) -> None:
        say("\n1. Start a mock upstream. It stands in for the public Go module proxy and the checksum database.")
        say(f"     {self._world.upstream.url}  module proxy and checksum database ({DATABASE})")
        say("\n2. Start two nodes with empty caches. Each node stands for one developer's machine in a team.")
        alice = await self._new("alice")
        bob = await self._new("bob", alice)
        await self._see_each_other(alice, bob)
        say(f"\n3. Alice downloads {len(HONEST)} modules with {self._client}. No peer has them yet.")
        await self._download_all(alice, "upstream")
        await self._see_offered(bob)
        say("\n4. Bob downloads the same modules. His node gets them from Alice and verifies them itself.")
        await self._download_all(bob, "peer")
        say("\n5. Bob requests a module that was tampered with: its hash differs from the checksum database.")
        await self._ask_for_the_forged(bob)
        say("\n6. Shut down the upstream and the checksum database, as in an internet outage.")
        await self._stop_upstream()
        await self._see_that_it_is_gone()
        say("\n7. Carol joins with an empty cache. Her peers send the modules and their signed checksum records.")
        carol = await self._new("carol", bob)
        await self._see_each_other(carol, bob, alice)
        await self._see_offered(carol)
        await self._download_all(carol, "peer")
        if has_go:
            await self._tell_of_files(alice, bob, carol)
        self._tell_copies()

    async def _new(self, name: str, *known: DemoNode) -> DemoNode:
        machine = await self._start(name, *known)
        self._names[machine.node.node_id] = name
        say(f"     {name:5}  GOPROXY={machine.node.url}  (peer address {machine.running.peer})")
        return machine

    async def _see_each_other(self, *machines: DemoNode) -> None:
        for machine in machines:
            others = {other.node.node_id for other in machines} - {machine.node.node_id}
            while not others <= _alive(machine):  # noqa: ASYNC110 - no event for this
                await trio.sleep(LOOK)

    async def _see_offered(self, one: DemoNode) -> None:
        """Wait until `machine` finds a provider of every zip in the directory, which takes a moment."""
        zips = [FileKey(module, FileKind.ZIP) for module in HONEST]
        while len(await one.node.commands.neighbours.locate(zips)) < len(zips):  # noqa: ASYNC110 - no event for this
            await trio.sleep(LOOK)

    async def _download_all(self, one: DemoNode, expected: str) -> None:
        self._asked = len(self._world.upstream.requests)
        session = await trio.to_thread.run_sync(open_session, one.running, None, None)
        problem = await trio.to_thread.run_sync(self._download, session.url)
        if problem:
            raise UserError(f"demo failed: cannot download through {one.name}: {problem}")
        report = await trio.to_thread.run_sync(session.end)
        await one.node.commands.wait_written()  # Responses do not wait for the disk, but `why` reads it.
        for line in table([await self._row(one, module) for module in HONEST]):
            say(f"     {line}")
        say(f"   {summary(report)}")
        if report["sources"].get(expected, {}).get("modules") != len(HONEST):
            raise UserError(f"demo failed: modules came from unexpected sources: {report['sources']}")
        if report["unproven"]:
            raise UserError(f"demo failed: {plural(report['unproven'], 'file')} could not be verified")
        requests = self._world.upstream.requests[self._asked :]
        zips = sum(path.endswith(".zip") for path in requests)
        counts = f"{zips} for modules, {len(requests) - zips} for metadata and checksums" if requests else "none"
        say(f"   Requests to the upstream: {counts}")

    async def _row(self, one: DemoNode, module: ModuleVersion) -> tuple[str, str, str]:
        """Return a table row with the source of the module's zip. Raises UserError unless the zip is verified."""
        report = await trio.to_thread.run_sync(why_report, one.node.store, module) or {"files": []}
        for file in report["files"]:
            proofs = [item for item in file["evidence"] if item["kind"] == "sumdb"]
            if file["name"] == "zip" and proofs:
                source = file["source"]
                where = self._names[source["id"]] if source["kind"] == "peer" else "upstream"
                return str(module), f"from {where}", "checksum verified"
        raise UserError(f"demo failed: {module} was not verified")

    async def _ask_for_the_forged(self, one: DemoNode) -> None:
        for kind in (FileKind.MOD, FileKind.ZIP):
            path = FileKey(FORGED, kind).url_path
            status, body = await trio.to_thread.run_sync(ask, one.node.url, path)
        if status != REFUSED:
            raise UserError(f"demo failed: {one.name} returned HTTP status {status} for the tampered {FORGED}")
        for line in body.decode("utf-8", "replace").splitlines()[:8]:
            say(f"     {printable(line, 300)}")
        say(f"   His node refused it (HTTP {status}), so neither his build nor any peer received the tampered code.")

    async def _see_that_it_is_gone(self) -> None:
        status, reason = await trio.to_thread.run_sync(ask, self._world.upstream.url, "example.com/greet/@v/list")
        if status:
            raise UserError("demo failed: the upstream is still running")
        say(f"     {self._world.upstream.url}: {printable(reason)}")

    async def _tell_of_files(self, *machines: DemoNode) -> None:
        """Show that `go` can use a store as a file:// proxy without a node, including the checksum database."""
        modules = machines[-1].node.store.modules
        for machine in machines:
            machine.stop.cancel()
        name = machines[-1].name.title()
        say(f"\n8. Stop all nodes. The `go` command can read {name}'s cache directly, without p2pmods.")
        say(f"     GOPROXY={modules.as_uri()}")
        problem = await trio.to_thread.run_sync(self._download, modules.as_uri())
        if problem:
            raise UserError(f"demo failed: cannot download from the cache directory: {problem}")
        say(f"   {plural(len(HONEST), 'module')} from the cache directory, all verified by `go`")

    def _tell_copies(self) -> None:
        upstream = self._world.upstream
        zips = [path for path in upstream.requests if path.endswith(".zip")]
        sent = sum(len(upstream.files[path.replace("%21", "!")]) for path in zips)
        distinct = sum(len(upstream.files[path.replace("%21", "!")]) for path in set(zips))
        times = "only once" if sent == distinct else f"{sent / distinct:.2f} times on average"
        say(f"\nResult: {len(self._names)} machines got the modules, and the upstream sent each module {times}.")


def _alive(one: DemoNode) -> set[str]:
    peers = one.node.commands.neighbours.peers()["peers"]
    return {peer["node_id"] for peer in peers if peer["state"] == "alive"}
