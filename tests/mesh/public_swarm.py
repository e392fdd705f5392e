"""A stand-in for the public swarm."""

import pytest

from p2pmods.node import mesh_parts, swarms
from p2pmods.protocol.identity.swarm import Swarm


def replace_public_swarm(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace the public swarm with one that has a different secret and accepts the tests' checksum database."""
    monkeypatch.setattr(mesh_parts, "PUBLIC", Swarm("public", b"\x01" * 32))
    for module in (mesh_parts, swarms):
        monkeypatch.setattr(module, "has_custom_sumdb", lambda _config: False)
