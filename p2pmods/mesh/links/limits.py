"""The limits and timeouts of a node's links. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkLimits:
    """Limits for the link pool. The defaults suit a network of untrusted peers; tests use smaller values."""

    max_links: int = 512  # across all peers, including half-open links
    max_links_per_address: int = 64  # inbound links from one IPv4 address or IPv6 /64
    max_half_open: int = 64  # inbound links that are not authenticated yet; a new one replaces the oldest
    max_half_open_per_address: int = 16
    # Concurrent request and notice handlers for one peer. A handler ends shortly after its response is sent, so this
    # must exceed the protocol's 128 requests in flight, or a peer that obeys that limit could be refused.
    max_handlers: int = 256
    handshake_timeout: float = 5.0  # from connecting until the peer's preface arrives
    dial_timeout: float = 8.0  # from trying the first address until a link is open
    # Two links opened within this time count as simultaneous dials. Otherwise, the newer link replaces the older.
    simultaneous_dial_window: float = 2.0
    write_timeout: float = 60.0  # how long the peer may go without reading anything that is sent to it
    linger_timeout: float = 2.0  # from sending the last byte until the peer closes
    idle_timeout: float = 300.0  # how long an unpinned link may go without a request
    leaf_idle_timeout: float = 10.0  # idle timeout of a leaf in a large cluster, which meets thousands of nodes
    # silence before a ping in a large cluster, where a director has hundreds of links, and to a peer that is probed
    crowded_ping_interval: float = 120.0
    idle_check_interval: float = 10.0  # between checks for idle links
    accept_retry_delay: float = 0.1  # before accepting again when the process is out of file descriptors
