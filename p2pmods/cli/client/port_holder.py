"""Find out which program listens on a TCP port of this machine, as far as the system shows it."""

from __future__ import annotations

import contextlib
import socket
from typing import Final

import psutil

from p2pmods.cli.client.control_api import exchange
from p2pmods.concurrency.subprocesses import EXITING_PROCESS_ERRORS
from p2pmods.errors import printable

HEALTH_DEADLINE: Final = 1.0
_ANY: Final = frozenset({"0.0.0.0", "::"})  # noqa: S104 - compared, not bound


def find_listener(host: str, port: int) -> str | None:
    """Like `who_listens`; None when nothing listens there."""
    try:
        socket.create_connection((host, port), HEALTH_DEADLINE).close()
    except OSError:
        return None
    return who_listens(host, port)


def who_listens(host: str, port: int) -> str:
    """`another p2pmods node`, `process 123 (name)`, or `another program`."""
    name = process_on(host, port)
    asked = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    with contextlib.suppress(OSError):
        status, body = exchange(f"http://{asked}", "GET", "/-/healthz", {}, None, HEALTH_DEADLINE)
        if status == 200 and body.strip() == b"ok":
            return f"another p2pmods node{f', {name}' if name else ''}"
    return name or "another program"


def process_on(host: str, port: int) -> str | None:
    """`process PID (name)` that listens there; None where the system does not tell, as of another user's."""
    with contextlib.suppress(psutil.Error, *EXITING_PROCESS_ERRORS):
        address = host if ":" in host else socket.gethostbyname(host)
        for one in psutil.net_connections("tcp"):
            is_there = one.laddr and one.laddr.port == port and len({address, one.laddr.ip} - _ANY) <= 1
            if is_there and one.status == psutil.CONN_LISTEN and one.pid is not None:
                return f"process {one.pid} ({printable(psutil.Process(one.pid).name(), 40)})"
    return None
