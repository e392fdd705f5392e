"""Gives one node a battery or a metered connection, although all nodes of a test share a process."""

from __future__ import annotations

from unittest.mock import AsyncMock, patch

from p2pmods.config.settings import network_policy
from p2pmods.config.settings.network_policy import NetworkPolicy


async def set_conditions(network: NetworkPolicy, *, charge: int | None = None, metered: bool | None = None) -> None:
    """Let the policy detect these conditions, and turn off its periodic checks."""
    network.check = AsyncMock()
    with patch.multiple(network_policy, battery_charge=lambda: charge, is_metered=AsyncMock(return_value=metered)):
        await NetworkPolicy.check(network)
