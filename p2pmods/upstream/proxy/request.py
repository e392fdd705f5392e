"""The state of one request to an upstream."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING

from p2pmods.upstream.errors import Unreachable
from p2pmods.upstream.proxy.pool import proxy_authorization
from p2pmods.upstream.proxy.response import TOO_MANY

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.upstream.errors import UpstreamFailed
    from p2pmods.upstream.limits import Want
    from p2pmods.upstream.proxy.goauth import GoAuth
    from p2pmods.upstream.proxy.hosts import UpstreamHost
    from p2pmods.upstream.proxy.response import ResponseHead
    from p2pmods.upstream.proxy.transfer import Transfer
    from p2pmods.upstream.proxy.url import Origin


@dataclass(slots=True, eq=False)
class Request:
    """The state of one file requested from one upstream, over all attempts."""

    path: str
    origin: Origin
    want: Want
    transfer: Transfer
    host: UpstreamHost
    deadline: float
    goauth: GoAuth
    anonymous: bool = False
    has_next: bool = False
    is_public: bool = False  # whether the upstream serves it without credentials
    servers: Sequence[str] | None = None  # see TransferListener.comes_from
    is_signed: bool = False  # whether a query was sent, which the server may quote in an error text
    redirect_target: str | None = None  # the path and query of the last redirect of this attempt
    head: ResponseHead | None = None  # of this attempt's answer, once it has arrived
    takes_goauth: bool = False  # whether GOAUTH may still be asked for other credentials
    is_logged: bool = False  # whether it was logged that a client waits for it
    lost_until: float = -math.inf  # see UpstreamLimits.outage
    stalls: int = 0  # see UpstreamLimits.stall

    def is_refused(self, error: UpstreamFailed) -> bool:
        """Whether the host took no more requests: by a status, or by breaking off before any answer."""
        return self.head is None or error.attempts[-1].status in TOO_MANY

    def is_hosts_fault(self, error: UpstreamFailed) -> bool:
        """Whether the host failed (no connection, or a status such as 503), not just a body or its resumption."""
        return isinstance(error, Unreachable) or error.attempts[-1].status not in (None, 206, 416)

    def encode(self, origin: Origin, via: str | None) -> bytes:
        """Return the HTTP request for `origin`, which may be a redirect's target, to send through the proxy `via`."""
        host = origin.host_header.encode("ascii")
        target = origin.target.encode("ascii")
        lines = [b"Host: %b\r\nAccept-Encoding: identity\r\n" % host]
        lines += [b"%b: %b\r\n" % header for header in self.transfer.request_headers()]
        lines += [f"{name}: {value}\r\n".encode("latin-1") for name, value in origin.credentials]
        if all(name.lower() != "user-agent" for name, _ in origin.credentials):
            lines.append(b"User-Agent: p2pmods\r\n")
        if via is not None:
            target = b"http://%b%b" % (host, target)
            lines.append(proxy_authorization(via))
        return b"%b %b HTTP/1.1\r\n%b\r\n" % (self.transfer.method, target, b"".join(lines))
