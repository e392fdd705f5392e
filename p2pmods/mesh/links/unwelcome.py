"""Types for the nodes that may not have a link: why they were turned away, and how they can become welcome."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

Pool = TypeVar("Pool")  # the pool that has the link


class OtherSecret(str):
    """The reason for a handshake that failed as it does when the peer has another secret, or is in another swarm."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Trial(Generic[Pool]):
    """How a node that is not welcome can prove that it should be.

    If it `may_try`, its link carries only requests of `message_class` while `run` runs, and is closed afterward
    unless the node has become welcome.
    """

    may_try: Callable[[str], bool]
    message_class: type
    run: Callable[[Pool, str], Awaitable[object]]
