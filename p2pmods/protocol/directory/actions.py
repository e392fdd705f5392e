"""The actions that the directory's state machines return for a driver to carry out over its links.

The driver delivers a message addressed to the local node directly to the local state machine.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class Ask:
    """Send the request `message` to `node`.

    The driver reports the outcome exactly once, passing `ask_id` back to the state machine. It calls `answered` with
    the response, or `unanswered` if there is no link, the request is refused, or `timeout` seconds have passed since
    the link came up. A state machine that has no `unanswered` gets `answered` with None instead.
    """

    ask_id: int
    node: str
    message: Any
    timeout: float


@dataclass(frozen=True, slots=True)
class Tell:
    """Send the notice `message` to `node`. Delivery is not guaranteed."""

    node: str
    message: Any


@dataclass(frozen=True, slots=True)
class Reply:
    """Respond to the incoming request `call_id` with `message`."""

    call_id: int
    message: Any


@dataclass(frozen=True, slots=True)
class Refuse:
    """Refuse the incoming request `call_id`."""

    call_id: int
    reason: str


HomeAction = Ask | Tell | Reply | Refuse
