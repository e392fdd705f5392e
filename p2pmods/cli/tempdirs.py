"""Temporary directories for commands."""

from __future__ import annotations

import contextlib
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from p2pmods.cli.terminal.output import warn
from p2pmods.store.datadir.fs import remove_tree

if TYPE_CHECKING:
    from collections.abc import Iterator


@contextlib.contextmanager
def scratch_directory(purpose: str) -> Iterator[Path]:
    """Yield a new directory named `p2pmods-PURPOSE-…`, and remove it with all its contents afterward."""
    directory = Path(tempfile.mkdtemp(prefix=f"p2pmods-{purpose}-"))
    try:
        yield directory
    finally:
        remove_tree(directory)
        if directory.exists():
            warn(f"cannot remove the temporary directory {directory}")
