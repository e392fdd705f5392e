"""Constants and helpers shared by the upstream tests."""

from __future__ import annotations

import random
from dataclasses import replace
from typing import TYPE_CHECKING

from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.sources.upstream.goproxy_list import Upstream
from p2pmods.sources.upstream.limits import UpstreamLimits
from tests.privacy import FixedPrivacy

if TYPE_CHECKING:
    from p2pmods.sources.upstream.proxy.client import ProxyClient
    from p2pmods.sources.upstream.vcs.client import VersionControl
    from p2pmods.store.trust.evidence import Source

# Quick retries, and the usual timeouts.
QUICK = UpstreamLimits(retry_delay=0.001, max_retry_after=0.05)
# For the tests whose subject is one of these timeouts.
IMPATIENT = replace(QUICK, response_timeout=0.3, read_timeout=0.1, rate_window=0.1)
WIDGET = ModuleVersion("example.com/Widget", "v1.2.3")
INFO, MOD, ZIP_KEY = (FileKey(WIDGET, kind) for kind in FileKind)
# Not a valid zip, but it starts like one, which is all that the upstream client checks.
ZIP = b"PK\x03\x04" + random.Random(7).randbytes(300_000)


def upstream(goproxy: str, client: ProxyClient, *, no_proxy: str = "", vcs: VersionControl | None = None) -> Upstream:
    """Return an `Upstream` for the given GOPROXY list."""
    return Upstream(
        FixedPrivacy(no_proxy, goproxy),
        client=client,
        vcs=vcs,
        reachability=client.reachability,
    )


async def accept_any(source: Source) -> Source:
    """Accept any file. Pass this as the `accept` argument of `fetch_file`."""
    return source
