"""Find the module paths in a message, so that a link can withhold those that its peer must not see.

A link checks each message as it encodes it, after dialing and after the wait for a request slot. Every text field
counts as a module path unless it is listed here, so a new message is checked without being declared. The body that
follows a response is opaque to the link, and its handler decides who gets it.
"""

from __future__ import annotations

from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from typing import TYPE_CHECKING, Any, Final, TypeVar, get_args

import trio

from p2pmods.base.errors import PeerRefused
from p2pmods.protocol.buildcache import STDLIB
from p2pmods.protocol.wire.codec import field_types
from p2pmods.protocol.wire.events import FIRST_MESSAGE_CODE

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator, Sequence
    from contextlib import AbstractContextManager

T = TypeVar("T")
R = TypeVar("R")

_CHECKS_PER_TURN: Final = 512  # items that are checked before other tasks get to run

# The text fields that are not module paths: in any message, and in one class.
_OTHER_TEXT: Final = frozenset({"node", "node_id", "home", "fetcher", "revoked", "version", "versions", "database"})
_OTHER_TEXT_BY_CLASS: Final = {
    "Announcement": ("team", "tag", "platform"),
    "Claim": ("avoid", "claimant"),
    "Clients": ("nodes",),
    "CompiledPackage": ("package",),  # It is inside `module`.
    "Endpoint": ("host",),
    "Entry": ("signer",),
    "Identify": ("name",),
    "RouteStatus": ("via_git",),  # the team's own patterns
    "UnsignedReply": ("mod_hashes", "zip_hashes"),
    "Witness": ("signer",),
}

_delegated_check: Final[ContextVar[Callable[[], bool] | None]] = ContextVar("delegated_check", default=None)


class MessageWithheld(PeerRefused):
    """A message was not sent, because it names a private module. As with a refusal, the peer is not to blame."""

    def __init__(self, node_id: str) -> None:
        super().__init__(node_id, FIRST_MESSAGE_CODE, "private module paths are not sent to this peer")


def is_cleared(message: object, may_send: Callable[[object], bool]) -> bool:
    """Return whether the calling task may send `message` over a link that has the rule `may_send`."""
    check = _delegated_check.get()
    return may_send(message) if check is None else check()


@contextmanager
def cleared_by(check: Callable[[], bool]) -> Iterator[None]:
    """Let `check` decide in this block and the tasks started in it, because they send the messages of others."""
    token = _delegated_check.set(check)
    try:
        yield
    finally:
        _delegated_check.reset(token)


def passing_on() -> AbstractContextManager[None]:
    """Return a context for forwarding a peer's request within its swarm.

    The paths are that peer's. Withholding them would fail its request, and show it this node's patterns.
    """
    return cleared_by(lambda: True)


async def ask_about_cleared(
    items: Sequence[T], may_send: Callable[[T], bool], ask: Callable[[Sequence[T]], Awaitable[R]]
) -> R:
    """Call `ask`, which sends its items in batches, with those that peers may see.

    A link withholds a whole batch because of one path. So if an item becomes private meanwhile, ask again without it.
    """
    cleared = await _select(items, may_send)
    while True:
        result = await ask(cleared)
        still_cleared = await _select(cleared, may_send)
        if len(still_cleared) == len(cleared):
            return result
        cleared = still_cleared


async def _select(items: Sequence[T], may_send: Callable[[T], bool]) -> list[T]:
    selected: list[T] = []
    for start in range(0, len(items), _CHECKS_PER_TURN):
        if start > 0:
            await trio.lowlevel.checkpoint()
        selected += filter(may_send, items[start : start + _CHECKS_PER_TURN])
    return selected


def module_paths(value: object) -> Iterator[str]:
    """Yield the module paths in a message, or in one of its fields."""
    if isinstance(value, str):
        if value != STDLIB:
            yield value.partition("@")[0]
    elif isinstance(value, tuple):
        for item in value:
            yield from module_paths(item)
    else:
        kind: type = type(value)
        for name in path_fields(kind):
            yield from module_paths(getattr(value, name))


def names_no_module(message: object) -> bool:
    """The rule of a pool that has no use for module paths."""
    return not any(module_paths(message))


@cache
def path_fields(kind: Any) -> tuple[str, ...]:
    """Return the fields of a message or part that can contain a module path."""
    if not (fields := field_types(kind)):
        return ()
    other_text = _OTHER_TEXT.union(_OTHER_TEXT_BY_CLASS.get(kind.__name__, ()))
    return tuple(name for name, inner in fields.items() if name not in other_text and _can_hold_path(inner))


def _can_hold_path(kind: Any) -> bool:
    return kind is str or bool(path_fields(kind)) or any(map(_can_hold_path, get_args(kind)))
