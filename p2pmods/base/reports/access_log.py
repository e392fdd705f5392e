"""The format of the access log."""

from __future__ import annotations

from typing import TypedDict


class AccessLogEntry(TypedDict):
    """One request, written when its response has ended."""

    time: str  # RFC 3339, in UTC
    client: str  # IP address
    method: str
    path: str  # without any token or query
    status: int  # 499 if the client disconnected before there was a response
    bytes: int  # of the body
    duration: float  # seconds
    source: str | None  # as in the P2pmods-Source header
    token: str | None  # the token's name
    user_agent: str
