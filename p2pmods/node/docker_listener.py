"""Serves the containers on Docker's bridge, which may appear, move or disappear while the node runs."""

from __future__ import annotations

import math
import socket
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.concurrency.supervision import supervised
from p2pmods.config.docker import BRIDGE_NAME, NO_BRIDGE, Bridge, build_advice, find_bridge
from p2pmods.httpd.listening import CannotListen, listen, listener_url
from p2pmods.mesh.discovery.network_watch import MachineWatch
from p2pmods.problems import Problem

if TYPE_CHECKING:
    from p2pmods.config import Config
    from p2pmods.httpd.server import Server
    from p2pmods.reports.status import DockerReport

RETRY_DELAY: Final = 5.0  # seconds between attempts to listen while the port is in use

log = structlog.get_logger()


class DockerListener:
    """Keeps `server` listening on `port` of the bridge, for as long as there is one.

    Linux accepts packets for the bridge's address on every interface, so a machine on the LAN could route some to it.
    The socket is therefore bound to the device. That needs privileges before Linux 5.7, so clients outside the
    bridge's subnet are dropped too.
    """

    def __init__(self, server: Server, config: Config, port: int) -> None:
        self.server = server
        self._find_bridge = partial(find_bridge, config)
        self._port = port
        self._state: str | Problem | None = None  # the listener's URL, or why there is none
        self._until_change = trio.CancelScope()

    def report(self) -> DockerReport:
        """Return `docker` of `status --json`."""
        state = self._state or NO_BRIDGE
        if isinstance(state, str):
            return {"url": state, "problem": None, "hint": build_advice(state), "is_waiting": False}
        return {"url": None, "problem": state.text, "hint": state.hint, "is_waiting": state == NO_BRIDGE}

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Listen until canceled. `server` must be running. Reports that it has started after the first attempt."""
        watch = MachineWatch(on_wake=lambda: None, on_change=self._on_change, read_fingerprint=self._find_bridge)
        async with trio.open_nursery() as nursery:
            await nursery.start(supervised, "Docker bridge monitor", watch.run)
            while True:
                self._until_change = trio.CancelScope()
                bridge = self._find_bridge()
                listener = await self._listen(bridge)
                task_status.started()
                task_status = trio.TASK_STATUS_IGNORED
                with self._until_change:
                    if isinstance(bridge, Bridge) and listener is not None:
                        await self.server.serve_also(listener, bridge.has_client)
                    await trio.sleep(RETRY_DELAY if isinstance(bridge, Bridge) else math.inf)

    def _on_change(self) -> None:
        self._until_change.cancel()

    async def _listen(self, bridge: Bridge | Problem) -> socket.socket | None:
        if isinstance(bridge, Problem):
            self._set_state(bridge)
            return None
        try:
            (listener,) = await listen(bridge.host, self._port)
        except CannotListen as error:
            self._set_state(Problem(str(error), "stop the program that uses that port, or set `listen` to another"))
            return None
        with suppress(OSError, AttributeError):
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, BRIDGE_NAME.encode())
        self._set_state(listener_url(listener))
        return listener

    def _set_state(self, state: str | Problem) -> None:
        if state == self._state:
            return
        self._state = state
        if isinstance(state, str):
            log.info("serving Docker containers", url=state, hint=build_advice(state))
        else:
            log.info("not serving Docker containers", reason=state.text, hint=state.hint)
