"""Record what real nodes send to their peers."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.protocol.wire.tls import TlsMachine

if TYPE_CHECKING:
    import pytest


def record_link_traffic(monkeypatch: pytest.MonkeyPatch) -> bytearray:
    """Return a buffer that receives everything that is sent over links from now on, before it is encrypted."""
    sent, write = bytearray(), TlsMachine.write

    def recording_write(machine: TlsMachine, plaintext: bytes) -> None:
        sent.extend(plaintext)
        write(machine, plaintext)

    monkeypatch.setattr(TlsMachine, "write", recording_write)
    return sent
