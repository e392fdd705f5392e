"""A SOCKS5 client (RFC 1928 and RFC 1929). The proxy resolves the host name."""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Final

from p2pmods.base.util.addresses import parse_ip
from p2pmods.sources.upstream.net.streams import ConnectFailed, ProxyLoginRejected

if TYPE_CHECKING:
    from p2pmods.sources.upstream.net.streams import Stream

_VERSION: Final = 5
_NO_LOGIN, _PASSWORD = 0, 2
_IPV4, _NAME, _IPV6 = 1, 3, 4
_REPLY_ERRORS: Final = {
    1: "general failure",
    2: "connection not allowed by ruleset",
    3: "network unreachable",
    4: "host unreachable",
    5: "connection refused",
    6: "timed out (TTL expired)",
    7: "command not supported",
    8: "address type not supported",
}


async def connect_through(stream: Stream, host: str, port: int, login: tuple[bytes, bytes] | None) -> None:
    """Ask the SOCKS proxy at the other end of `stream` to connect it to `host`. Raises ConnectFailed or OSError.

    `login` is a username and a password, which are sent only if the proxy requires them.
    """
    reader = _ReplyReader(stream)
    methods = bytes([_NO_LOGIN] if login is None else [_NO_LOGIN, _PASSWORD])
    await stream.send(bytes([_VERSION, len(methods)]) + methods)
    version, method = await reader.read(2)
    if version != _VERSION:
        raise ConnectFailed("the SOCKS proxy does not support SOCKS5")
    if method == _PASSWORD and login is not None:
        await stream.send(b"\x01" + b"".join(map(_length_prefixed, login)))
        if (await reader.read(2))[1] != 0:
            raise ProxyLoginRejected("the SOCKS proxy rejected the username or password")
    elif method != _NO_LOGIN:
        raise ConnectFailed("the SOCKS proxy requires authentication")
    await stream.send(bytes([_VERSION, 1, 0]) + _encode_address(host) + struct.pack(">H", port))
    _, reply_code, _, kind = await reader.read(4)
    if reply_code:
        raise ConnectFailed(f"the SOCKS proxy cannot connect: {_REPLY_ERRORS.get(reply_code, f'error {reply_code}')}")
    length = {_IPV4: 4, _IPV6: 16}.get(kind) or (await reader.read(1))[0]
    await reader.read(length + 2)
    if reader.unread:
        raise ConnectFailed("the SOCKS proxy sent an invalid reply")


class _ReplyReader:
    """Reads an exact number of bytes at a time. `unread` contains the bytes that have arrived beyond those."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self.unread = b""

    async def read(self, size: int) -> bytes:
        while len(self.unread) < size:
            data = await self._stream.receive()
            if not data:
                raise ConnectFailed("the SOCKS proxy closed the connection")
            self.unread += data
        result, self.unread = self.unread[:size], self.unread[size:]
        return result


def _encode_address(host: str) -> bytes:
    if (address := parse_ip(host)) is None:
        return bytes([_NAME]) + _length_prefixed(host.encode())
    return bytes([_IPV4 if address.version == 4 else _IPV6]) + address.packed


def _length_prefixed(data: bytes) -> bytes:
    if len(data) > 255:
        raise ConnectFailed("SOCKS host names, usernames and passwords must be at most 255 bytes long")
    return bytes([len(data)]) + data
