"""Markers that shorten the waits that are not a test's subject."""

from __future__ import annotations

import pytest

from p2pmods.proxy.fetch.limits import SearchLimits
from tests.proxy.limits import QUICK_RETRIES

# By default, a node retries a failing upstream for two seconds, and then waits five seconds for a peer to get the
# zip. With these limits it takes the same steps at once.
QUICK_FAILURE = pytest.mark.limits(upstream=QUICK_RETRIES, search=SearchLimits(peer_download_wait=0.1))
