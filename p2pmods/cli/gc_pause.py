"""Speed up importing the node's many modules by pausing the garbage collector."""

from __future__ import annotations

import gc
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator


@contextmanager
def paused_gc() -> Iterator[None]:
    """Pause the garbage collector, and exempt the objects created in the block from later collections.

    Importing creates a few hundred thousand permanent objects, and scanning them repeatedly takes 7% of the time.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
