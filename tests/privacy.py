"""A stand-in for `Privacy`, for tests of one component that have no node."""

from __future__ import annotations

from types import SimpleNamespace

from p2pmods.base.util.listeners import Listeners
from p2pmods.config.privacy.privacy import Route
from p2pmods.go.gomod.goproxy import parse_goproxy
from p2pmods.go.gomod.patterns import Patterns


def allow_all(*_, **__) -> bool:
    """The clearance of a client whose test has no private paths."""
    return True


class FixedPrivacy:
    """Hides the paths that match `patterns` from every recipient."""

    state = ()
    observations = SimpleNamespace(
        awaiting_evidence=frozenset, record_public=lambda _paths: None, on_change=Listeners()
    )

    def __init__(self, patterns: str = "", goproxy: str = "off") -> None:
        self._steps = parse_goproxy(goproxy)
        self.private = Patterns(patterns)

    def counts_as_public(self, path: str) -> bool:
        return not self.private.matches(path)

    def may_send(self, path: str, *_, **__) -> bool:
        return self.counts_as_public(path)

    def is_possibly_private(self, path: str) -> bool:
        return False

    must_keep_from_sumdb = is_possibly_private

    def reveal_recorded(self, paths, has_record) -> None:
        pass

    def upstream(self):
        return self._steps

    def route(self, path: str) -> Route:
        return Route(self._steps, self.counts_as_public(path))
