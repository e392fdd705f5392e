"""A name server on a machine's loopback interface, whose responses can be delayed."""

from __future__ import annotations

import socket
import struct
import threading
import time
from contextlib import contextmanager, suppress
from socketserver import BaseRequestHandler, ThreadingUDPServer
from typing import TYPE_CHECKING, Final

from simulations.lab.external_services import NETNS_CONFIG
from simulations.lab.netns import in_namespace

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from simulations.lab.netns import Host

_HEADER: Final = struct.Struct("!2s5H")  # The ID, the flags, and the number of entries in each section (RFC 1035).
_FOUND: Final = 0x8180
_NO_SUCH_NAME: Final = 0x8183
_A_IN: Final = struct.pack("!HH", 1, 1)  # The type and class of an IPv4 address.
_QUESTION_POINTER: Final = 0xC000 | _HEADER.size


class NameServer(ThreadingUDPServer):
    """Resolves the names in `addresses`, and no others. Each response takes `delay` seconds."""

    daemon_threads = True

    def __init__(self, addresses: Mapping[str, str]) -> None:
        super().__init__(("127.0.0.1", 53), _Handler)
        self.addresses = addresses
        self.delay = 0.0


class _Handler(BaseRequestHandler):
    server: NameServer

    def handle(self) -> None:
        query, listener = self.request
        time.sleep(self.server.delay)
        with suppress(OSError):  # The server has stopped meanwhile.
            listener.sendto(_response(query, self.server.addresses), self.client_address)


def _response(query: bytes, addresses: Mapping[str, str]) -> bytes:
    labels = []
    offset = _HEADER.size
    while length := query[offset]:
        labels.append(query[offset + 1 : offset + 1 + length].decode())
        offset += 1 + length
    question = query[_HEADER.size : offset + 1 + len(_A_IN)]
    address = addresses.get(".".join(labels))
    record = b""
    if address and question.endswith(_A_IN):
        record = struct.pack("!H4sIH4s", _QUESTION_POINTER, _A_IN, 0, 4, socket.inet_aton(address))
    flags = _FOUND if address else _NO_SUCH_NAME
    return _HEADER.pack(query[:2], flags, 1, bool(record), 0, 0) + question + record


@contextmanager
def running_name_server(host: Host) -> Iterator[NameServer]:
    """Move the names that `code_host_names` gave this machine from its hosts file to a name server."""
    file = NETNS_CONFIG / host.namespace / "hosts"
    localhost, code_host = file.read_text().splitlines(keepends=True)
    file.write_text(localhost)
    address, *names = code_host.split()
    with in_namespace(host.namespace):
        server = NameServer(dict.fromkeys(names, address))
    with server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
