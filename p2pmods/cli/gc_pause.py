"""Import the many modules of a node quickly."""

from __future__ import annotations

import gc
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator


@contextmanager
def paused_gc() -> Iterator[None]:
    """Pause the garbage collector, and exempt objects made in the block from later collections.

    Importing creates some hundred thousand objects that stay; scanning them repeatedly takes 7 % of the time.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
