"""A helper process that runs only mDNS discovery in a network namespace, and prints what it finds.

Usage: `python -m tests.mesh.discovery.mdns_process NODE-ID TAG PORT [mac]`. It prints these lines until TIMEOUT:

- `at HOST…` at the start and whenever its addresses change;
- `heard NODE-ID HOST… SECONDS` for each hint, with the time since the process started;
- `problem TEXT` if mDNS fails.
"""

from __future__ import annotations

import errno
import socket
import sys
import time

import trio

from p2pmods.mesh.discovery import mdns as mdns_module
from p2pmods.mesh.discovery.interfaces import LocalAddresses, read_interfaces, select_addresses
from p2pmods.mesh.discovery.mdns import Mdns
from p2pmods.mesh.discovery.network_watch import MachineWatch
from p2pmods.mesh.limits import DiscoveryLimits

STARTED_AT = time.monotonic()
TIMEOUT = 30.0  # seconds until the process exits


def print_line(*words: object) -> None:
    sys.stdout.write(" ".join(map(str, words)) + "\n")
    sys.stdout.flush()


async def main(node_id: str, tag: str, port: int) -> None:
    mdns = Mdns(node_id, tag, DiscoveryLimits())

    def local_addresses() -> LocalAddresses:
        return select_addresses(read_interfaces(), "", port)

    def on_change() -> None:
        mdns.on_network_changed(local_addresses())
        print_line("at", *local_addresses().announced)

    watch = MachineWatch(on_wake=lambda: None, on_change=on_change)
    print_line("at", *local_addresses().announced)
    with trio.move_on_after(TIMEOUT):
        await listen(mdns, watch, local_addresses())


async def listen(mdns: Mdns, watch: MachineWatch, local_addresses: LocalAddresses) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch.run)
        nursery.start_soon(mdns.run, local_addresses)
        nursery.start_soon(_print_problem, mdns)
        async for hint in mdns.hints:
            hosts = [address.host for address in hint.addresses]
            print_line("heard", hint.node_id, *hosts, f"{time.monotonic() - STARTED_AT:.3f}")


async def _print_problem(mdns: Mdns) -> None:
    while not mdns.statistics().problem:  # noqa: ASYNC110  # polls for the life of the process
        await trio.sleep(0.05)
    print_line("problem", mdns.statistics().problem)


def setsockopt_on_macos(sock: socket.socket, level: int, *arguments: object) -> None:
    if sock.family == socket.AF_INET6 and level == socket.IPPROTO_IP:
        raise OSError(errno.EINVAL, "Invalid argument")
    socket.SocketType.setsockopt(sock, level, *arguments)


if __name__ == "__main__":
    if "mac" in sys.argv[4:]:
        socket.socket.setsockopt = setsockopt_on_macos
        mdns_module._HAS_DUAL_STACK_MULTICAST = False
    trio.run(main, sys.argv[1], sys.argv[2], int(sys.argv[3]))
