"""Append every frame on this namespace's interfaces, except loopback, to a file.

`python -m simulations.lab.capture FILE` prints `ready` once it is capturing, and runs until it is stopped. Each frame
is preceded by its length.
"""

from __future__ import annotations

import signal
import socket
import struct
import sys
from pathlib import Path
from typing import Final

_ALL: Final = 3  # ETH_P_ALL
_MAX_FRAME_SIZE: Final = 256 << 10  # Bytes. The kernel may merge packets into frames that exceed the MTU.
_RECEIVE_BUFFER_SIZE: Final = 64 << 20
_LENGTH: Final = struct.Struct(">I")


def capture(file: Path) -> None:
    """Capture until SIGTERM. Raises OSError without the privilege to open a raw socket."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    with (
        file.open("ab", buffering=0) as out,
        socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ALL)) as sock,
    ):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER_SIZE)
        print("ready", flush=True)
        while True:
            data, sender = sock.recvfrom(_MAX_FRAME_SIZE)
            if sender[0] != "lo":
                out.write(_LENGTH.pack(len(data)) + data)


def read_frames(file: Path) -> list[bytes]:
    data, frames, at = file.read_bytes(), [], 0
    while at < len(data):
        (size,) = _LENGTH.unpack_from(data, at)
        at += _LENGTH.size + size
        frames.append(data[at - size : at])
    return frames


if __name__ == "__main__":
    capture(Path(sys.argv[1]))
