"""Encodes and decodes frames, the units in which requests, responses and bodies share a link.

Each side first sends a preface, which is the magic string and a version byte. After that it sends frames, each with
an 8-byte header:

    payload length (3 bytes) | kind (1 byte) | request ID (4 bytes) | payload

All integers are big-endian. A header is validated as soon as it arrives, before any of its payload is buffered.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.base.errors import WireError, printable
from p2pmods.protocol.wire.codec import MAX_MESSAGE

if TYPE_CHECKING:
    from collections.abc import Iterator

MAGIC: Final = b"p2pmods"
VERSION: Final = 1
PREFACE: Final = MAGIC + bytes([VERSION])
MAX_CHUNK: Final = 16 << 10  # body bytes in one frame; bounds how long a control frame has to wait
MAX_TEXT: Final = 200  # bytes in the text of a RESET or GOAWAY
UNKNOWN_LENGTH: Final = (1 << 64) - 1

HEADER: Final = struct.Struct(">II")
CREDIT: Final = struct.Struct(">I")
LENGTH: Final = struct.Struct(">Q")
CODE: Final = struct.Struct(">H")
LAST_ID: Final = struct.Struct(">I")
TOKEN_SIZE: Final = 8  # bytes in the payload of a PING


class FrameKind(IntEnum):
    """The kinds of frames. The comments give each frame's sender and payload."""

    REQUEST = 1  # requester: initial credit for the response body (4 bytes), message
    ANSWER = 2  # responder, final: the message of a response that has no body
    STREAM = 3  # responder: body length (8 bytes, all ones if unknown), message
    DATA = 4  # responder: 1 to 16384 bytes of the body
    END = 5  # responder, final: the body is complete
    RESET = 6  # requester, to cancel; or responder, final, to fail the request: code (2 bytes), text
    CREDIT = 7  # requester: number of additional body bytes that may be sent (4 bytes)
    NOTICE = 8  # either, ID 0: a message that gets no response
    PING = 9  # either, ID 0: token (8 bytes)
    PONG = 10  # either, ID 0: the token of the PING
    GOAWAY = 11  # either, ID 0: highest ID of the peer's requests that will be answered (4 bytes), text


_SIZES: Final = {  # minimum and maximum payload bytes, by kind
    FrameKind.REQUEST: (CREDIT.size + 1, CREDIT.size + MAX_MESSAGE),
    FrameKind.ANSWER: (1, MAX_MESSAGE),
    FrameKind.STREAM: (LENGTH.size + 1, LENGTH.size + MAX_MESSAGE),
    FrameKind.DATA: (1, MAX_CHUNK),
    FrameKind.END: (0, 0),
    FrameKind.RESET: (CODE.size, CODE.size + MAX_TEXT),
    FrameKind.CREDIT: (CREDIT.size, CREDIT.size),
    FrameKind.NOTICE: (1, MAX_MESSAGE),
    FrameKind.PING: (TOKEN_SIZE, TOKEN_SIZE),
    FrameKind.PONG: (TOKEN_SIZE, TOKEN_SIZE),
    FrameKind.GOAWAY: (LAST_ID.size, LAST_ID.size + MAX_TEXT),
}
_LINK_FRAMES: Final = frozenset({FrameKind.NOTICE, FrameKind.PING, FrameKind.PONG, FrameKind.GOAWAY})
_BY_NUMBER: Final = {int(kind): (kind, *sizes) for kind, sizes in _SIZES.items()}


class Frame(NamedTuple):
    """A decoded frame. `id` is the request ID, or 0 if the frame concerns the whole link."""

    kind: FrameKind
    id: int
    payload: bytes


def encode_header(kind: FrameKind, request: int, length: int) -> bytes:
    """Return the header of a frame whose payload has `length` bytes."""
    return HEADER.pack(length << 8 | kind, request)


def encode_frame(kind: FrameKind, request: int, payload: bytes = b"") -> bytes:
    """Return a complete frame. Raises ValueError if the payload's size would violate the protocol."""
    minimum, maximum = _SIZES[kind]
    if not minimum <= len(payload) <= maximum:
        raise ValueError(f"{kind.name} frame has {len(payload)} bytes, expected {minimum} to {maximum}")
    return encode_header(kind, request, len(payload)) + payload


def encode_text(text: str) -> bytes:
    """Encode a reason in at most MAX_TEXT bytes, without splitting a character."""
    return printable(text, MAX_TEXT).encode("utf-8")[:MAX_TEXT].decode("utf-8", "ignore").encode("utf-8")


def decode_text(data: bytes) -> str:
    """Decode a reason from the peer, sanitized for printing."""
    return printable(data, MAX_TEXT)


class FrameDecoder:
    """Splits received bytes into frames. It buffers less than one frame."""

    def __init__(self) -> None:
        self._rest = b""
        self.is_open = False  # the preface has arrived

    def receive(self, data: bytes) -> Iterator[Frame]:
        """Yield the frames that `data` completes. The iterator must be exhausted before the next call.

        Raises WireError as soon as the bytes cannot be the start of a valid frame.
        """
        if self._rest:
            data = self._rest + data
            self._rest = b""
        offset = 0
        if not self.is_open:
            if not _is_preface(data):
                self._rest = data
                return
            self.is_open = True
            offset = len(PREFACE)
        available = len(data)
        while available - offset >= HEADER.size:
            first, request = HEADER.unpack_from(data, offset)
            kind = _checked_kind(first, request)
            end = offset + HEADER.size + (first >> 8)
            if end > available:
                break
            yield Frame(kind, request, data[offset + HEADER.size : end])
            offset = end
        self._rest = data[offset:]


def _is_preface(data: bytes) -> bool:
    """Return whether `data` contains the whole preface. Raises WireError if it starts with anything else."""
    if not PREFACE.startswith(data[: len(PREFACE)]):
        if data.startswith(MAGIC):
            raise WireError(f"unsupported protocol version {data[len(MAGIC)]} (this node uses {VERSION})")
        raise WireError("not the p2pmods protocol")
    return len(data) >= len(PREFACE)


def _checked_kind(first: int, request: int) -> FrameKind:
    known = _BY_NUMBER.get(first & 0xFF)
    if known is None:
        raise WireError(f"unknown frame kind {first & 0xFF}")
    kind, minimum, maximum = known
    if not minimum <= first >> 8 <= maximum:
        raise WireError(f"{kind.name} frame has {first >> 8} bytes, expected {minimum} to {maximum}")
    if (request == 0) is not (kind in _LINK_FRAMES):
        raise WireError(f"{kind.name} frame has invalid request ID {request}")
    return kind
