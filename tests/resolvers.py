"""A fake name resolver, to install with `trio.socket.set_custom_hostname_resolver`."""

from __future__ import annotations

import socket
from typing import Any

import trio


class FakeResolver(trio.abc.HostnameResolver):
    """Returns `addresses` for every name. While there are none, it fails or, with `hangs`, never responds."""

    def __init__(self, *addresses: str, hangs: bool = False) -> None:
        self.addresses = addresses
        self._hangs = hangs

    async def getaddrinfo(self, *_: Any, **__: Any) -> Any:
        await trio.lowlevel.checkpoint()
        if self.addresses:
            return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, 0)) for address in self.addresses]
        if self._hangs:
            await trio.sleep_forever()
        raise socket.gaierror(socket.EAI_NONAME, "unknown")

    async def getnameinfo(self, *_: Any) -> Any:
        raise NotImplementedError
