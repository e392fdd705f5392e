"""What may be asked of peers and what may be shared with them. Nothing else decides that."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from p2pmods.gomod.module import FileKind
from p2pmods.trust.evidence import SumdbProof

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.store.types import StoredFile


class SharingPolicy:
    """Ask for anything that no private pattern matches; share only what the swarm's checksum database proves.

    `database` is that database's name, as in proofs. `is_private` matches module paths. `is_public`: anybody may join
    the swarm. `owns` matches the private paths that the members of this swarm share with each other, and nobody else.
    """

    def __init__(
        self,
        database: str,
        is_private: Callable[[str], bool],
        *,
        is_public: bool,
        owns: Callable[[str], bool] = lambda _: False,
    ) -> None:
        self.is_public = is_public
        self.database = database
        self.owns = owns
        self._is_private = is_private
        self.paused = False  # by the user
        self.is_metered: bool | None = None  # whether the connection is metered; None until `line_known`
        self.line_known = trio.Event()
        self.tunnels: frozenset[str] = frozenset()  # this machine's VPN addresses: nothing is shared over them
        self.reluctance: str | None = None  # why nothing is shared now, though the user did not pause it

    @property
    def gives(self) -> bool:
        return not self.paused and self.reluctance is None

    def gives_over(self, here: str) -> bool:
        """Whether anything is shared now over links whose local address is `here`."""
        return self.gives and here not in self.tunnels

    def may_ask(self, path: str) -> bool:
        """Whether peers may see this module path."""
        return self.owns(path) or not self._is_private(path)

    def may_look_up(self, path: str) -> bool:
        """Whether the directory may be asked about this module path: its homes ask their upstream for what they lack,
        and not all of them need know which paths are private."""
        return not self._is_private(path)

    def may_give(self, stored: StoredFile) -> bool:
        """Whether peers may get this file. An `.info` has no proof: it is sent along with a proven `.mod`."""
        if not self.gives or stored.key.kind is FileKind.INFO or self._is_private(stored.key.module.path):
            return False
        return any(isinstance(item, SumdbProof) and item.database == self.database for item in stored.evidence)
