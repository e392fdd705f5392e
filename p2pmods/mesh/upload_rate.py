"""Decides how fast the node uploads.

By default, uploads are unlimited on Ethernet and rate limited on Wi-Fi. Uploads to teammates over a VPN have a lower
rate of their own. An explicit upload limit overrides all of these.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.mesh.discovery.interfaces import (
    InterfaceKind,
)

if TYPE_CHECKING:
    from p2pmods.config.values.values import UploadLimit


WIFI_RATE: Final = 50e6 / 8  # bytes per second; all stations share the Wi-Fi channel
VPN_RATE: Final = 10e6 / 8  # bytes per second; a home's uplink and a corporate VPN gateway have other work too


def upload_rate(limit: UploadLimit, kinds: frozenset[InterfaceKind]) -> float | None:
    """Return the upload limit in bytes per second, or None for no limit. The user's setting overrides the default."""
    if not limit.is_automatic:
        return limit.rate
    return WIFI_RATE if InterfaceKind.WIFI in kinds and InterfaceKind.WIRED not in kinds else None


class UploadRateLimiter:
    """A rate limiter shared by all uploads.

    `rate` is in bytes per second, or None for no limit. It may be changed at any time.
    """

    BURST_DURATION: Final = 1.0  # seconds' worth of bytes that may be sent at once

    def __init__(self, rate: float | None) -> None:
        self.rate = rate
        self._due = -math.inf  # when all bytes admitted so far will have been sent at `rate`

    async def acquire(self, count: int) -> None:
        """Wait until `count` more bytes may be sent."""
        if self.rate is None:
            return
        now = trio.current_time()
        self._due = max(self._due, now - self.BURST_DURATION) + count / self.rate
        await trio.sleep(max(0.0, self._due - now))
