"""A peer-to-peer proxy for Go modules.

Open `cli/main.py` first for the command line, or `node/` for how a node is assembled. docs/internals/architecture.md
describes every package. `version.py` computes the version.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    __version__: str
else:

    def __getattr__(name: str) -> str:
        """Compute `__version__` on first use, because most commands do not need it."""
        if name != "__version__":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from p2pmods.version import installed_version

        return installed_version()
