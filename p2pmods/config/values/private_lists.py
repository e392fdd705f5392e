"""The three lists of private module paths, which correspond to GOPRIVATE, GONOPROXY and GONOSUMDB."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from p2pmods.config.values.pattern_normalization import (
    go_pattern_problem,
    is_via_node,
    parse_go_patterns,
    without_via_node,
)
from p2pmods.config.values.proxy_order import ProxyOrder
from p2pmods.config.values.team_patterns import overbroad_pattern_error
from p2pmods.go.gocmd.download_settings import DownloadSettings
from p2pmods.go.gomod.patterns import Patterns, can_match

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

# the settings, and also the field names of PrivateLists
KEYS: Final = ("private", "no_proxy", "no_sumdb")
GO_NAMES: Final = ("GOPRIVATE", "GONOPROXY", "GONOSUMDB")
MAX_LIST_LENGTH: Final = 64 << 10  # characters in one list
_EMPTY: Final = Patterns()


@dataclass(frozen=True, slots=True)
class PrivateLists:
    """The patterns for paths that are never sent to peers, to proxies and to checksum databases, respectively.

    `is_explicit` is true if the lists come from the `private` setting rather than from Go's settings. The paths are
    then hidden even from teammates. `goproxy` is the GOPROXY of a running command, if it is known: the proxies that
    may receive the paths outside `no_proxy`. Neither is saved.

    Among the lists of a command or a project, one without patterns may carry its `order`; see `Privacy.with_order`.
    """

    private: Patterns = _EMPTY
    no_proxy: Patterns = _EMPTY
    no_sumdb: Patterns = _EMPTY
    is_explicit: bool = False
    goproxy: str = field(default="", repr=False)  # It may contain credentials.
    order: ProxyOrder | None = None

    @property
    def is_mark(self) -> bool:
        """Whether this stands for a setting that covers all paths, rather than for patterns."""
        return self.order is not None or has_sumdb_mark([self])

    def __bool__(self) -> bool:
        """Return whether the lists can match any module path, which GONOPROXY=none, for example, cannot."""
        return any(can_match(pattern) for text in self.to_json().values() for pattern in text.split(","))

    def hides(self, path: str) -> bool:
        """Return whether `path` is in any of the lists, and so must not be sent to peers."""
        return self.private.matches(path) or self.no_proxy.matches(path) or self.no_sumdb.matches(path)

    def narrowed(self) -> PrivateLists:
        """Return the lists without the patterns that match well-known public modules, such as `*`."""
        return PrivateLists(narrow(self.private), narrow(self.no_proxy), narrow(self.no_sumdb))

    def to_json(self) -> dict[str, str]:
        """Return the text of each list, keyed by its setting."""
        return {key: ",".join(filter(None, (getattr(self, key).text, getattr(self, key).also))) for key in KEYS}

    @classmethod
    def from_json(cls, table: Any) -> PrivateLists:
        """Decode the output of `to_json`. Raises ValueError."""
        if not isinstance(table, dict) or not set(table) <= set(KEYS):
            raise ValueError("private must be an object with only the keys private, no_proxy and no_sumdb")
        if not all(isinstance(text, str) and len(text) <= MAX_LIST_LENGTH for text in table.values()):
            raise ValueError(f"a pattern list must be a string of at most {MAX_LIST_LENGTH} characters")
        private, no_proxy, no_sumdb = (Patterns(table.get(key, "")) for key in KEYS)
        return cls(private, no_proxy, no_sumdb)


EVERYTHING: Final = PrivateLists(Patterns("*"), Patterns("*"), Patterns("*"))
# Among the lists of a command or a project, this marks GOSUMDB=off. It matches no path, so older nodes ignore it.
SUMDB_OFF_MARK: Final = PrivateLists(no_sumdb=Patterns("GOSUMDB=off"))


@lru_cache(maxsize=4096)
def narrow(patterns: Patterns) -> Patterns:
    """Drop the patterns that match well-known public modules."""
    items = f"{patterns.text},{patterns.also}".split(",")
    return Patterns(",".join(item for item in items if item and overbroad_pattern_error(item) is None))


def sumdb_mark(settings: Mapping[str, str]) -> tuple[PrivateLists, ...]:
    """Return the mark for GOSUMDB=off if Go's `settings` have that value, and otherwise nothing."""
    return (SUMDB_OFF_MARK,) if DownloadSettings.of(settings).is_sumdb_off else ()


def has_sumdb_mark(private: Iterable[PrivateLists]) -> bool:
    """Return whether a command or a project with these lists has GOSUMDB=off."""
    return any(lists.no_sumdb.text == SUMDB_OFF_MARK.no_sumdb.text for lists in private)


def orders_of(private: Iterable[PrivateLists]) -> list[ProxyOrder]:
    return [lists.order for lists in private if lists.order is not None]


def command_lists(settings: Mapping[str, str]) -> tuple[PrivateLists, ...]:
    """Return all lists of a `go` command that has these effective settings."""
    return (*filter(None, [lists_from_go_env(settings)]), *sumdb_mark(settings))


def shell_lists(environ: Mapping[str, str], saved: Mapping[str, str]) -> PrivateLists:
    """Return the lists that the variables in `environ` add to the `saved` settings of Go."""
    variables = {name: environ[name] for name in GO_NAMES if environ.get(name)}
    # GONOPROXY and GONOSUMDB in Go's env file also apply to the paths in a GOPRIVATE variable.
    inherited = {name: saved.get(name, "") for name in GO_NAMES} if "GOPRIVATE" in variables else {}
    return lists_from_go_env({**inherited, **variables})


def lists_from_go_env(values: Mapping[str, str]) -> PrivateLists:
    """Build the lists from GOPRIVATE, GONOPROXY and GONOSUMDB. The last two default to GOPRIVATE."""
    settings = DownloadSettings.of(values)
    private, no_proxy, no_sumdb = settings.private.text, settings.no_proxy.text, settings.no_sumdb.text
    no_proxy = (without_via_node(no_proxy, private) or private) if is_via_node(no_proxy) else no_proxy
    combined = ",".join(dict.fromkeys(filter(None, (private, no_proxy, no_sumdb))))
    private_list, no_proxy_list, no_sumdb_list = map(parse_go_patterns, (combined, no_proxy, no_sumdb))
    return PrivateLists(private_list, no_proxy_list, no_sumdb_list, goproxy=values.get("GOPROXY", ""))


def go_env_problems(values: Mapping[str, str]) -> Iterator[str]:
    """Yield an error message for each of the three variables that has a pattern that `go` can never match."""
    texts = {values.get(name, ""): name for name in reversed(GO_NAMES)}
    for text, name in texts.items():
        problem = go_pattern_problem(name, text)
        if problem is not None:
            yield problem


def without_goproxy(private: Iterable[PrivateLists]) -> tuple[PrivateLists, ...]:
    """Return the lists in the form in which they may outlive their command."""
    own = (lists for lists in private if lists.order is None or not lists.order.is_saved)
    return tuple(replace(lists, goproxy="", order=lists.order and lists.order.without_logins()) for lists in own)


def encode_lists(private: Iterable[PrivateLists]) -> list[Any]:
    """Return a command's lists as JSON. An order takes the place of the flag, where older nodes ignore it."""
    return [[lists.to_json(), lists.order.to_json() if lists.order else lists.is_explicit] for lists in private]


def decode_lists(saved: Any) -> tuple[PrivateLists, ...]:
    """Decode a result of `encode_lists`."""
    return tuple(
        PrivateLists(order=ProxyOrder.from_json(flag))
        if isinstance(flag, list)
        else replace(PrivateLists.from_json(lists), is_explicit=bool(flag))
        for lists, flag in saved
    )
