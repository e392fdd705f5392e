"""Check whether this shell and the user's other programs can use the node as Go's settings intend."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from p2pmods.base.errors import UserError
from p2pmods.cli.client.control_api import read_node_file
from p2pmods.cli.installer.go.editor import read_env_file
from p2pmods.cli.installer.go.open_programs import SavedSettings, outdated_programs
from p2pmods.config.state.setup_record import read_setup_record
from p2pmods.go.gocmd.settings import env_file
from p2pmods.node.control.health import Finding, failed, notice

if TYPE_CHECKING:
    from collections.abc import Iterator


def check_open_programs(data: Path) -> Iterator[Finding]:
    """Name the programs that still have a GOPROXY from before a change of strict mode."""
    with suppress(UserError):  # Other checks report an unreadable file.
        if (file := env_file(os.environ)) is not None:
            settings = SavedSettings(file, read_env_file(file), read_setup_record(data))
            yield from (failed("programs", problem) for problem in outdated_programs(settings))


def check_group(data: Path) -> Iterator[Finding]:
    """Check that Linux lets the running node read the `go` commands of this shell."""
    with suppress(OSError, UserError):
        if sys.platform == "linux" and (node := read_node_file(data)) is not None:
            owner = Path(f"/proc/{node.pid}").stat()
            if owner.st_uid == os.geteuid() != 0 and owner.st_gid != os.getegid():
                yield notice(
                    "commands",
                    "the node cannot use the projects and credentials of `go` commands in this shell, because the "
                    "shell has another primary group, as after `newgrp` or `sg`",
                    "log in again instead of changing the group; if you started the node in such a shell, restart it",
                )
