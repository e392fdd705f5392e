"""A peer-to-peer, decentralised proxy for Go modules."""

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
