"""The limits of a mesh's parts, as one value. Tests pass smaller ones. Times are in seconds."""

from __future__ import annotations

from dataclasses import dataclass, field

from p2pmods.mesh.links.limits import LinkLimits
from p2pmods.mesh.transfer.limits import GivingLimits, ReceivingLimits
from p2pmods.protocol.directory.patience import PatienceLimits


@dataclass(frozen=True, slots=True, kw_only=True)
class MeshLimits:
    links: LinkLimits = field(default_factory=LinkLimits)
    giving: GivingLimits = field(default_factory=GivingLimits)
    receiving: ReceivingLimits = field(default_factory=ReceivingLimits)
    patience: PatienceLimits = field(default_factory=PatienceLimits)
