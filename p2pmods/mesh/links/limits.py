"""Limits and time-outs of a node's links. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkLimits:
    """The defaults suit a network of strangers; tests pass smaller ones."""

    links: int = 512  # of all peers, half-open ones too
    links_per_address: int = 64  # that were dialled from there (of IPv6: from a /64)
    half_open: int = 64  # not yet authenticated; a new one replaces the oldest
    half_open_per_address: int = 16
    handlers: int = 128  # under way for one peer at once, notices among them
    handshake: float = 5.0  # from the connection to the other side's preface
    dial: float = 8.0  # from the first address to a link
    same_moment: float = 2.0  # within which two nodes may have dialled each other; a later link replaces the older
    stall: float = 60.0  # that the peer may read nothing of what is sent
    linger: float = 2.0  # from our last byte to the peer's
    idle: float = 300.0  # without a request, unless the link is pinned
    idle_of_leaf: float = 10.0  # the same for a leaf in a crowd, which meets thousands
    silence_in_crowd: float = 120.0  # after which a ping is sent, where a director has hundreds of links
    tick: float = 10.0  # between two searches for idle links
    accept_pause: float = 0.1  # when the process is out of file descriptors
