"""Choose another HTTP port when the default is in use, typically by the node of another user on this machine.

The port is saved in the data directory, because GOPROXY contains it. A configured `listen` address is never changed.
"""

from __future__ import annotations

import errno
import os
import socket
import zlib
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.client.settings_and_store import data_directory_from_flags, inherited_flags
from p2pmods.cli.service.activation import held_address
from p2pmods.cli.terminal.output import echo_err, warn
from p2pmods.config.data_directory import make_data_directory
from p2pmods.config.saved_port import LISTEN_PORT_FILE, read_port
from p2pmods.config.setup_record import read_setup_record
from p2pmods.config.sources import collect
from p2pmods.config.values import DEFAULT_HOST, DEFAULT_PORT
from p2pmods.errors import UserError
from p2pmods.store.datadir.lifecycle import is_locked
from p2pmods.store.datadir.node_leases import is_leased
from p2pmods.suggested_commands import suggest
from p2pmods.system.files import write_atomic

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

SPARE_PORTS: Final = range(13070, 18070)  # Systems do not assign these to outgoing connections.


def ensure_free_port(flags: Mapping[str, object]) -> None:
    """If the node's port is in use by another program, save a free one and update the GOPROXY that `setup` wrote."""
    port = replacement_port(flags)
    if port is None:
        return
    data = data_directory_from_flags(flags)
    old_port = _current_port(data)
    try:
        make_data_directory(data)
        write_atomic(data / LISTEN_PORT_FILE, f"{port}\n".encode())
    except OSError:
        return  # The command itself reports the unusable directory or the port.
    echo_err(
        f"p2pmods: port {old_port} is in use by another user or program, so your node uses port {port} from now on"
    )
    move_goproxy(data, old_port, port)


def replacement_port(flags: Mapping[str, object]) -> int | None:
    """Return the port that the node should move to, or None if it should stay or no port is free.

    This changes nothing.
    """
    data = data_directory_from_flags(flags)
    current = _current_port(data)
    if _is_listen_given(flags) or is_free(current):
        return None
    if (held := held_address(data)) is not None and held.port == current:
        return None
    if is_locked(data):
        node = None
        with suppress(UserError):
            node = find_node(data)
        running = None if node is None else urlsplit(node.api).port
        if running in (None, current):  # The port is, or may be, held by this user's own node.
            return None
        if not is_leased(data):  # The user started the node with --listen.
            return running
    # Each data directory starts at its own offset, so that one user rarely takes the port of another's stopped node.
    start = zlib.crc32(os.fsencode(data)) % len(SPARE_PORTS)
    return next(filter(is_free, (*SPARE_PORTS[start:], *SPARE_PORTS[:start])), None)


def has_default_address(flags: Mapping[str, object]) -> bool:
    """Return whether neither a setting nor an earlier change of port determines the node's address."""
    return not _is_listen_given(flags) and read_port(data_directory_from_flags(flags) / LISTEN_PORT_FILE) is None


def _is_listen_given(flags: Mapping[str, object]) -> bool:
    return "listen" in collect(flags, os.environ)[0] or "listen" in inherited_flags(flags)


def is_free(port: int) -> bool:
    """Return whether a node could bind this port. Windows reports EACCES for exclusive and reserved ports."""
    with socket.socket() as probe:
        if os.name != "nt":
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((DEFAULT_HOST, port))
        except OSError as error:
            return error.errno not in (errno.EADDRINUSE, errno.EACCES)
    return True


def _current_port(data: Path) -> int:
    return read_port(data / LISTEN_PORT_FILE) or DEFAULT_PORT


def move_goproxy(data: Path, old_port: int, new_port: int) -> None:
    """Point GOPROXY at the new port, unless the user has changed it since `setup`. A failure prints a warning."""
    try:
        _move_goproxy(data, old_port, new_port)
    except UserError as error:
        warn(f"GOPROXY still points to port {old_port}: {error}\nhint: run `{suggest('init')}`")


def _move_goproxy(data: Path, old_port: int, new_port: int) -> None:
    record = read_setup_record(data)
    if record is None or record.node != f"http://{DEFAULT_HOST}:{old_port}":
        return
    from p2pmods.cli.go import editor  # Imported late, because every start of a node loads this module.
    from p2pmods.cli.rollback import Rollback

    state = editor.read_state(data, os.environ)
    if state.setup is None:
        return
    node = f"http://{DEFAULT_HOST}:{new_port}"
    moved = replace(record, node=node, written=node + record.written.removeprefix(record.node))
    edit = editor.Edit(editor.Stage.PROXY, "GOPROXY", moved.written)
    with Rollback() as rollback:
        editor.apply(editor.Change(state, (edit,), moved, state.added), rollback, os.environ)
    echo_err(f"p2pmods: GOPROXY now points to {node}")
