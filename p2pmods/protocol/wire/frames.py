"""Frames: the units in which requests, answers and bodies share one link.

Each side first sends a preface: the magic and one byte of version. Then follow frames: a head of 8 bytes, a payload.

    length of the payload (3 bytes) | kind (1 byte) | id of the request (4 bytes) | payload

All numbers are big-endian. A frame's head is checked as soon as it arrives, before any of the payload is stored.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.errors import WireError, printable
from p2pmods.protocol.wire.codec import MAX_MESSAGE

if TYPE_CHECKING:
    from collections.abc import Iterator

MAGIC: Final = b"p2pmods"
VERSION: Final = 1
PREFACE: Final = MAGIC + bytes([VERSION])
MAX_SLICE: Final = 16 << 10  # bytes of body in one frame, which is how long a control frame may have to wait
MAX_TEXT: Final = 200  # bytes of a reason
UNKNOWN_LENGTH: Final = (1 << 64) - 1

HEAD: Final = struct.Struct(">II")
CREDIT: Final = struct.Struct(">I")
LENGTH: Final = struct.Struct(">Q")
CODE: Final = struct.Struct(">H")
LAST: Final = struct.Struct(">I")
TOKEN_SIZE: Final = 8  # bytes of a ping


class FrameKind(IntEnum):
    """The kinds of frames. Below, `asker` is the side that made the request of that id, `answerer` the other."""

    REQUEST = 1  # asker: credit for the body of the answer (4 bytes), message
    ANSWER = 2  # answerer, last: message
    STREAM = 3  # answerer: length of the body (8 bytes, all ones when unknown), message
    DATA = 4  # answerer: 1 to 16384 bytes of the body
    END = 5  # answerer, last: the body is complete
    RESET = 6  # asker: cancels the request; answerer, last: there is no (more) answer. Code (2 bytes), text
    CREDIT = 7  # asker: so many more bytes of the body may be sent (4 bytes)
    NOTICE = 8  # id 0: message without an answer
    PING = 9  # id 0: 8 bytes
    PONG = 10  # id 0: the bytes of the ping
    GOAWAY = 11  # id 0: highest id of the other side's requests that will be answered (4 bytes), text


_SIZES: Final = {  # kind → minimum and maximum bytes of payload
    FrameKind.REQUEST: (CREDIT.size + 1, CREDIT.size + MAX_MESSAGE),
    FrameKind.ANSWER: (1, MAX_MESSAGE),
    FrameKind.STREAM: (LENGTH.size + 1, LENGTH.size + MAX_MESSAGE),
    FrameKind.DATA: (1, MAX_SLICE),
    FrameKind.END: (0, 0),
    FrameKind.RESET: (CODE.size, CODE.size + MAX_TEXT),
    FrameKind.CREDIT: (CREDIT.size, CREDIT.size),
    FrameKind.NOTICE: (1, MAX_MESSAGE),
    FrameKind.PING: (TOKEN_SIZE, TOKEN_SIZE),
    FrameKind.PONG: (TOKEN_SIZE, TOKEN_SIZE),
    FrameKind.GOAWAY: (LAST.size, LAST.size + MAX_TEXT),
}
_OF_THE_LINK: Final = frozenset({FrameKind.NOTICE, FrameKind.PING, FrameKind.PONG, FrameKind.GOAWAY})
_BY_NUMBER: Final = {int(kind): (kind, *sizes) for kind, sizes in _SIZES.items()}


class Frame(NamedTuple):
    kind: FrameKind
    id: int
    payload: bytes


def encode_head(kind: FrameKind, request: int, length: int) -> bytes:
    """The head of a frame whose payload has `length` bytes."""
    return HEAD.pack(length << 8 | kind, request)


def encode_frame(kind: FrameKind, request: int, payload: bytes = b"") -> bytes:
    """A whole frame. Raises ValueError for a payload that would violate the protocol."""
    least, most = _SIZES[kind]
    if not least <= len(payload) <= most:
        raise ValueError(f"{kind.name} frame has {len(payload)} bytes, expected {least} to {most}")
    return encode_head(kind, request, len(payload)) + payload


def encode_text(text: str) -> bytes:
    """A reason in at most MAX_TEXT bytes, without half a character at the end."""
    return printable(text, MAX_TEXT).encode("utf-8")[:MAX_TEXT].decode("utf-8", "ignore").encode("utf-8")


def decode_text(data: bytes) -> str:
    """A reason from the other side, safe to print."""
    return printable(data, MAX_TEXT)


class FrameDecoder:
    """Splits received bytes into frames. Buffers less than one frame."""

    def __init__(self) -> None:
        self._rest = b""
        self.is_open = False  # the preface has arrived

    def receive(self, data: bytes) -> Iterator[Frame]:
        """The frames that `data` completes. Exhaust the iterator before the next call.

        Raises WireError as soon as the bytes cannot be a valid frame.
        """
        if self._rest:
            data = self._rest + data
            self._rest = b""
        at = 0
        if not self.is_open:
            if not _is_preface(data):
                self._rest = data
                return
            self.is_open = True
            at = len(PREFACE)
        available = len(data)
        while available - at >= HEAD.size:
            first, request = HEAD.unpack_from(data, at)
            kind = _checked_kind(first, request)
            end = at + HEAD.size + (first >> 8)
            if end > available:
                break
            yield Frame(kind, request, data[at + HEAD.size : end])
            at = end
        self._rest = data[at:]


def _is_preface(data: bytes) -> bool:
    """Whether the whole preface is there. Raises WireError when it is wrong."""
    if not PREFACE.startswith(data[: len(PREFACE)]):
        if data.startswith(MAGIC):
            raise WireError(f"unsupported protocol version {data[len(MAGIC)]} (this node uses {VERSION})")
        raise WireError("not the p2pmods protocol")
    return len(data) >= len(PREFACE)


def _checked_kind(first: int, request: int) -> FrameKind:
    known = _BY_NUMBER.get(first & 0xFF)
    if known is None:
        raise WireError(f"unknown frame kind {first & 0xFF}")
    kind, least, most = known
    if not least <= first >> 8 <= most:
        raise WireError(f"{kind.name} frame has {first >> 8} bytes, expected {least} to {most}")
    if (request == 0) is not (kind in _OF_THE_LINK):
        raise WireError(f"{kind.name} frame has invalid request ID {request}")
    return kind
