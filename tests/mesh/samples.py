"""Sample node IDs, addresses and interfaces for mesh tests."""

from __future__ import annotations

import ipaddress
import logging
from typing import TYPE_CHECKING, Any

import structlog
from structlog.testing import LogCapture

from p2pmods.config.values.values import Address
from p2pmods.mesh.discovery.interfaces import Interface
from p2pmods.protocol.identity.key import id_from_public_key

if TYPE_CHECKING:
    from collections.abc import MutableMapping
    from types import ModuleType

    import pytest

    from p2pmods.mesh.discovery.interfaces import InterfaceKind
LEAVES = ("leo", "mia")


def node(name: str) -> str:
    """Return a deterministic node ID for `name`."""
    return id_from_public_key(name.encode().ljust(32, b"."))


ANN, BOB, EVE = node("ann"), node("bob"), node("eve")


def at(text: str) -> Address:
    """Parse an address such as `10.0.0.1:4000`."""
    host, _, port = text.rpartition(":")
    return Address(host.strip("[]"), int(port))


def interface(name: str, kind: InterfaceKind, *addresses: str, is_used: bool | None = None) -> Interface:
    """Return an interface with addresses such as 10.0.0.1/24. By default, it is used if its kind is a LAN."""
    parsed = tuple(ipaddress.ip_interface(address) for address in addresses)
    return Interface(name, 1, kind, parsed, kind.is_lan if is_used is None else is_used)


def captured_log(monkeypatch: pytest.MonkeyPatch, module: ModuleType) -> list[MutableMapping[str, Any]]:
    """Return a list that collects what `module` logs from now until the end of the test."""
    capture = LogCapture()
    wrapper = structlog.make_filtering_bound_logger(logging.DEBUG)
    monkeypatch.setattr(module, "log", structlog.wrap_logger(None, processors=[capture], wrapper_class=wrapper))
    return capture.entries
