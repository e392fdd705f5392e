"""The limits of a node's HTTP interface. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiLimits:
    """How long commands wait, and what is kept of them."""
