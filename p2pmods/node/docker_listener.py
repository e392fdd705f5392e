"""Serves the containers on Docker's bridges, which may appear, move or disappear while the node runs."""

from __future__ import annotations

import ipaddress
import math
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.supervision import supervised
from p2pmods.base.httpd.listening import CannotListen, listen
from p2pmods.base.problems import Problem
from p2pmods.base.system.linux_links import arrival_interface
from p2pmods.config.settings.docker import NO_BRIDGE, Bridge, build_advice, connection_marker, find_bridges
from p2pmods.mesh.discovery.network_watch import MachineWatch, fingerprint

if TYPE_CHECKING:
    import socket
    from collections.abc import Sequence

    from p2pmods.base.httpd.server import Server
    from p2pmods.base.reports.status import DockerReport
    from p2pmods.config import Config

RETRY_DELAY: Final = 5.0  # seconds between attempts to listen while the port is in use

log = structlog.get_logger()


class DockerListener:
    """Keeps `server` listening on `port` of each bridge. `inherited` are such sockets from a service manager.

    Linux accepts packets for a bridge's address on every interface. That lets the containers of every network use the
    default bridge's address, but a machine on the LAN could route packets to it too, even from a subnet that Docker
    uses. A connection is therefore closed unread unless it arrived on a bridge that has only containers.
    """

    def __init__(self, server: Server, config: Config, port: int, inherited: Sequence[socket.socket]) -> None:
        self.server = server
        self._config = config
        self._port = port
        self._inherited = inherited
        self._state: str | Problem | None = None  # the URL for containers, or why there is none
        self._listening: dict[str, trio.CancelScope] = {}  # the node's own sockets, by IP address
        self._bridges: dict[int, Bridge | None] = {}  # by interface index; None for other interfaces
        self._changed = trio.Event()

    def report(self) -> DockerReport:
        """Return `docker` of `status --json`."""
        state = self._state or NO_BRIDGE
        if isinstance(state, str):
            return {"url": state, "problem": None, "hint": build_advice(state), "is_waiting": False}
        return {"url": None, "problem": state.text, "hint": state.hint, "is_waiting": state == NO_BRIDGE}

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Listen until canceled. `server` must be running. Reports that it has started after the first attempt."""
        watch = MachineWatch(on_wake=lambda: None, on_change=self._on_change, read_fingerprint=self._read_bridges)
        self._listening.clear()
        async with trio.open_nursery() as nursery:
            await nursery.start(supervised, "Docker bridge monitor", watch.run)
            for listener in self._inherited:
                nursery.start_soon(self.server.serve_also, listener.dup(), self._admit)
            while True:
                self._changed = trio.Event()
                is_complete = await self._follow_bridges(nursery)
                task_status.started()
                task_status = trio.TASK_STATUS_IGNORED
                with trio.move_on_after(math.inf if is_complete else RETRY_DELAY):
                    await self._changed.wait()

    def _on_change(self) -> None:
        self._changed.set()

    def _read_bridges(self) -> list[Bridge] | Problem:
        self._bridges.clear()  # An entry may be from a state that began and ended between two readings.
        return find_bridges(self._config)

    async def _follow_bridges(self, nursery: trio.Nursery) -> bool:
        """Open and close sockets to match the bridges, and return whether each bridge has one."""
        found = self._read_bridges()
        hosts = [] if isinstance(found, Problem) else [bridge.host for bridge in found]
        for host in self._listening.keys() - hosts:
            self._listening.pop(host).cancel()
        held = [listener.getsockname() for listener in self._inherited]
        errors = {}
        for host in hosts:
            if host not in self._listening and (host, self._port) not in held:
                try:
                    (listener,) = await listen(host, self._port)
                except CannotListen as error:
                    errors[host] = str(error)
                else:
                    self._listening[host] = await nursery.start(self._serve, listener)
        if isinstance(found, Problem):
            self._set_state(found)
        elif hosts[0] in errors:
            advice = "stop the program that uses that port, or set `listen` to another"
            self._set_state(Problem(errors[hosts[0]], advice))
        else:
            self._set_state(f"http://{hosts[0]}:{self._port}")
        return not errors

    async def _serve(self, listener: socket.socket, *, task_status: trio.TaskStatus[trio.CancelScope]) -> None:
        with trio.CancelScope() as scope:
            task_status.started(scope)
            await self.server.serve_also(listener, self._admit)

    def _admit(self, connection: socket.socket, host: str) -> bool:
        """Return whether the client is a container or this machine, and record a container for `doctor`."""
        try:
            bridge = self._find_bridge(arrival_interface(connection))
            if bridge is None:
                return False
            if ipaddress.ip_address(host) not in bridge.address.network:
                # With `--network host`, Docker's masquerading may substitute any address of this machine.
                return any(host == address for _, address, _ in fingerprint())
        except OSError:
            return False
        if host != bridge.host:
            marker = connection_marker(self._config.data, bridge.firewall_name, self._port)
            with suppress(OSError):
                marker.parent.mkdir(exist_ok=True)
                marker.touch()
        return True

    def _find_bridge(self, index: int) -> Bridge | None:
        """Return the bridge with this interface index, even if the monitor has not reported it yet."""
        if index not in self._bridges:
            found = find_bridges(self._config)
            if isinstance(found, Problem):
                return None
            self._bridges[index] = next((bridge for bridge in found if bridge.index == index), None)
        return self._bridges[index]

    def _set_state(self, state: str | Problem) -> None:
        if state == self._state:
            return
        self._state = state
        if isinstance(state, str):
            log.info("serving Docker containers", url=state, hint=build_advice(state))
        else:
            log.info("not serving Docker containers", reason=state.text, hint=state.hint)
