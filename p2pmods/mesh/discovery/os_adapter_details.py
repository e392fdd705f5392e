"""Read what Windows and macOS know about network adapters, beyond the names and addresses that ifaddr reads."""

from __future__ import annotations

import ctypes
import os
import socket
import struct
import sys
from dataclasses import dataclass
from typing import Final

# These fields of MIB_IF_ROW2 in netioapi.h: InterfaceIndex, PhysicalAddressLength, PhysicalAddress, Type,
# InterfaceAndOperStatusFlags and OperStatus. A MIB_IF_TABLE2 is a count followed by such rows.
_ROW: Final = struct.Struct("<8x I 1044x I 32s 36x I 20x B3x I 192x")
_COUNT: Final = struct.Struct("<I4x")
_HARDWARE: Final = 0b101  # HardwareInterface, which VPN drivers also set, and ConnectorPresent
_DOWN: Final = (2, 5, 6, 7)  # IfOperStatusDown, Dormant, NotPresent, LowerLayerDown
_GET_FUNCTIONAL_TYPE: Final = 0xC02069AD  # SIOCGIFFUNCTIONALTYPE in macOS's sys/sockio.h: _IOWR('i', 173, ifreq)
_IFREQ: Final = struct.Struct("=16s I 12x")  # struct ifreq: ifr_name and ifr_functional_type


@dataclass(frozen=True, slots=True)
class Adapter:
    """A Windows network adapter.

    `if_type` is IANA's ifType. An adapter that is down keeps its address, although it is unreachable there.
    """

    if_type: int
    mac: bytes
    is_hardware: bool
    is_up: bool = True


def windows_adapters() -> dict[int, Adapter]:
    """Return all adapters by index, including those without an address, or {} on other systems. Raise OSError."""
    rows = b""
    if sys.platform == "win32":
        library, table = ctypes.windll.iphlpapi, ctypes.c_void_p()
        if code := library.GetIfTable2(ctypes.byref(table)):
            raise ctypes.WinError(code)
        (count,) = _COUNT.unpack(ctypes.string_at(table, _COUNT.size))
        rows = ctypes.string_at(table, _COUNT.size + count * _ROW.size)[_COUNT.size :]
        library.FreeMibTable(table)
    return {
        index: Adapter(if_type, mac[:length], flags & _HARDWARE == _HARDWARE, status not in _DOWN)
        for index, length, mac, if_type, flags, status in _ROW.iter_unpack(rows)
    }


def macos_functional_type(name: str) -> int | None:
    """Return the interface's IFRTYPE_FUNCTIONAL_* value (net/if.h), or None on other systems or after an error."""
    system: str = sys.platform
    if system != "darwin":
        return None
    import fcntl

    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            result = fcntl.ioctl(probe, _GET_FUNCTIONAL_TYPE, _IFREQ.pack(os.fsencode(name), 0))
    except OSError:
        return None
    return int(_IFREQ.unpack(result)[1])
