"""Limits that several test files share."""

from __future__ import annotations

from p2pmods.sources.upstream.limits import UpstreamLimits

# By default, the attempts at a failing upstream take almost two seconds for each request.
QUICK_RETRIES = UpstreamLimits(retry_delay=0.001)
# For a test that holds a request and counts it. On a busy machine, the wait would outlast the usual delay.
NO_HEDGING = UpstreamLimits(hedge_delay=3600)
