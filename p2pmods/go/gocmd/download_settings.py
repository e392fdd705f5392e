"""The settings that decide where a `go` command gets its modules, parsed into one value.

Everything that predicts what `go` will do asks `DownloadSettings`, so that the answers cannot disagree. The rules are
those of cmd/go: cfg for the defaults of the patterns, and modfetch.TryProxies for the order of the proxies.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import lru_cache
from itertools import pairwise
from typing import TYPE_CHECKING

from p2pmods.base.errors import MalformedData
from p2pmods.go.gomod.goproxy import parse_goproxy
from p2pmods.go.gomod.patterns import Patterns, can_match

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from p2pmods.go.gomod.goproxy import ProxyStep


@dataclass(frozen=True, slots=True)
class DownloadSettings:
    """Where a `go` command gets its modules. The URLs may contain credentials, so never save this value."""

    proxies: tuple[ProxyStep, ...]  # GOPROXY up to `direct` or `off`, or nothing if `go` rejects the list
    node_entries: tuple[ProxyStep, ...]  # those of `proxies` that are the node
    private: Patterns
    no_proxy: Patterns  # the effective GONOPROXY
    no_sumdb: Patterns  # the effective GONOSUMDB
    sumdb: str = field(repr=False)
    module_cache: str  # empty if it is neither set nor filled in by `go env`

    @classmethod
    def of(cls, values: Mapping[str, str], is_node: Callable[[str], bool] = lambda _url: False) -> DownloadSettings:
        """Parse a command's effective `values`. `is_node` recognizes the node's URLs."""
        proxies = _parse_or_empty(values.get("GOPROXY", ""))
        private = values.get("GOPRIVATE", "")
        return cls(
            proxies=proxies,
            node_entries=tuple(step for step in proxies if step.url is not None and is_node(step.url)),
            private=Patterns(private),
            no_proxy=Patterns(values.get("GONOPROXY") or private),
            no_sumdb=Patterns(values.get("GONOSUMDB") or private),
            sumdb=values.get("GOSUMDB", "").strip(),
            module_cache=values.get("GOMODCACHE", ""),
        )

    @property
    def direct_patterns(self) -> Patterns:
        """The paths that `go` requests from no proxy. Unlike `no_proxy`, it is empty for a value such as `none`."""
        return matchable(self.no_proxy)

    @property
    def uses_node(self) -> bool:
        """Whether `go` requests from the node the modules that no earlier proxy has."""
        return bool(self.node_entries)

    @property
    def before(self) -> tuple[ProxyStep, ...]:
        """The entries that `go` tries before the node, which are all of them if it does not use the node."""
        return self.proxies[: self.proxies.index(self.node_entries[0])] if self.uses_node else self.proxies

    @property
    def after(self) -> tuple[ProxyStep, ...]:
        """The other entries that `go` tries after the node."""
        return tuple(step for step in self.proxies[len(self.before) :] if step not in self.node_entries)

    @property
    def has_alternatives(self) -> bool:
        """Whether GOPROXY lists more than one source of modules."""
        return sum(step.kind != "off" for step in self.proxies) > 1

    @property
    def node_entries_with_fallback(self) -> tuple[ProxyStep, ...]:
        """The node's entries after which `go` tries another source on any error."""
        followed = (step for step, following in pairwise(self.proxies) if following.kind != "off")
        return tuple(step for step in followed if step.fall_through_any and step in self.node_entries)

    @property
    def tried_offline(self) -> tuple[ProxyStep, ...]:
        """The entries that `go` tries if every server fails. After a comma, it continues only on "not found"."""
        for index, step in enumerate(self.proxies):
            if not step.fall_through_any and not step.redacted.startswith("file:"):
                return self.proxies[: index + 1]
        return self.proxies

    @property
    def reaches_node_offline(self) -> bool:
        """Whether `go` still uses the node while the earlier proxies are unreachable."""
        return any(step in self.node_entries for step in self.tried_offline)

    @property
    def is_sumdb_off(self) -> bool:
        return self.sumdb == "off"


@lru_cache(16)
def _parse_or_empty(goproxy: str) -> tuple[ProxyStep, ...]:
    try:
        return parse_goproxy(goproxy)
    except MalformedData:
        return ()


def matchable(patterns: Patterns) -> Patterns:
    """Return those of `patterns` that can match a module path."""
    return Patterns(",".join(filter(can_match, patterns.text.split(","))))
