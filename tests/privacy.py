"""A stand-in for `Privacy`, for tests of one component that have no node."""

from __future__ import annotations

from p2pmods.gomod.patterns import Patterns


class FixedPrivacy:
    """Hides the paths that match `patterns` from every recipient."""

    def __init__(self, patterns: str = "") -> None:
        self.private = Patterns(patterns)

    def may_tell_peers(self, path: str) -> bool:
        return not self.private.matches(path)

    may_ask_proxy = may_ask_sumdb = may_tell_peers
