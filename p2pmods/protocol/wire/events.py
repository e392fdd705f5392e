"""The events that `Mux` returns to its driver.

Each `id` is the request ID from the frames. Text that came from the peer has been sanitized for printing.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum


class Code(IntEnum):
    """The reason why a request failed or was reset.

    Codes below 64 belong to the link; each message defines its own from 64 up. Error messages show these names.
    """

    CANCELLED = 1  # the requester no longer wants the response
    UNKNOWN = 2  # the responder does not know the message, or cannot decode it
    BUSY = 3  # this peer has too many requests in flight
    FAILED = 4  # an internal error in the responder
    TOO_SLOW = 5  # a deadline or the minimum rate was missed
    MOVED = 6  # the peer did not process the request, so it is safe to retry on another link
    LOST = 7  # the link closed


FIRST_MESSAGE_CODE = 64


@dataclass(frozen=True, slots=True)
class Opened:
    """The peer's preface has arrived, so the link is up."""


@dataclass(frozen=True, slots=True)
class RequestArrived:
    """The peer has sent a request."""

    id: int
    message: bytes


@dataclass(frozen=True, slots=True)
class RequestCanceled:
    """The peer canceled its request, or did not read the response in time. Send nothing more for it."""

    id: int


@dataclass(frozen=True, slots=True)
class ResponseArrived:
    """The response to a request has arrived. If `has_body`, a body of `length` bytes (None if unknown) follows."""

    id: int
    message: bytes
    has_body: bool = False
    length: int | None = None


@dataclass(frozen=True, slots=True)
class DataArrived:
    """A chunk of a response body has arrived. It counts against the request's credit until `Mux.consumed`."""

    id: int
    data: bytes


@dataclass(frozen=True, slots=True)
class BodyEnded:
    """A response body is complete, and has the announced length."""

    id: int


@dataclass(frozen=True, slots=True)
class RequestFailed:
    """A request from this side has failed, possibly in mid-body. `code` is a Code, or a message's own from 64 up."""

    id: int
    code: int
    text: str


@dataclass(frozen=True, slots=True)
class NoticeArrived:
    """The peer has sent a notice, which needs no response."""

    message: bytes


@dataclass(frozen=True, slots=True)
class GoingAway:
    """The peer is closing the link. No new requests may be sent, but those in flight will finish."""

    reason: str


@dataclass(frozen=True, slots=True)
class Broken:
    """The peer violated the protocol or stopped responding. This is the last event: flush the output, then close."""

    reason: str


Event = (
    Opened
    | RequestArrived
    | RequestCanceled
    | ResponseArrived
    | DataArrived
    | BodyEnded
    | RequestFailed
    | NoticeArrived
    | GoingAway
    | Broken
)
