"""A stand-in for `Privacy`, for tests of one component that have no node."""

from __future__ import annotations

from types import SimpleNamespace

from p2pmods.base.util.listeners import Listeners
from p2pmods.config.privacy.route import Route
from p2pmods.go.gomod.goproxy import parse_goproxy
from p2pmods.go.gomod.patterns import Patterns


def allow_all(*_, **__) -> bool:
    """The clearance of a client whose test has no private paths."""
    return True


class FixedPrivacy:
    """Hides the paths that match `patterns` from every recipient."""

    state = ()
    unchecked = withheld = SimpleNamespace(all=frozenset, release=lambda _paths: None, on_change=Listeners())
    suspected = SimpleNamespace(saved=unchecked)
    evidence = SimpleNamespace(record_public=lambda _paths: None)

    def __init__(self, patterns: str = "", goproxy: str = "off") -> None:
        self._steps = parse_goproxy(goproxy)
        self.private = Patterns(patterns)

    def may_tell_peers(self, path: str) -> bool:
        return not self.private.matches(path)

    counts_as_public = may_ask_proxy = may_ask_sumdb = may_tell_public_swarm = may_tell_peers

    def is_unchecked(self, path: str) -> bool:
        return False

    is_newly_unchecked = is_only_suspected = is_unchecked

    def reveal_recorded(self, paths, has_record) -> None:
        pass

    def record_verified(self, path: str) -> None:
        pass

    def upstream(self):
        return self._steps

    def route(self, path: str) -> Route:
        return Route(self._steps, self.may_ask_proxy(path))
