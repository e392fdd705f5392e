"""The three lists of private module paths, as in GOPRIVATE, GONOPROXY and GONOSUMDB."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from p2pmods.config.private_patterns import BY_NODE, parse_gos, problem_of_gos
from p2pmods.gomod.patterns import Patterns, can_match

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

KEYS: Final = ("private", "no_proxy", "no_sumdb")
GO_NAMES: Final = ("GOPRIVATE", "GONOPROXY", "GONOSUMDB")
MAX_TEXT: Final = 64 << 10  # characters of one list
_NONE: Final = Patterns()


@dataclass(frozen=True, slots=True)
class PrivateLists:
    """Paths in `private` are never sent to peers, in `no_proxy` to proxies, in `no_sumdb` to checksum databases.

    `is_explicit`: the setting `private` says so, and not go's settings: then not to the members of any swarm either.
    """

    private: Patterns = _NONE
    no_proxy: Patterns = _NONE
    no_sumdb: Patterns = _NONE
    is_explicit: bool = False

    def __bool__(self) -> bool:
        """Whether the lists can match any module path; GONOPROXY=none does not."""
        return any(can_match(pattern) for text in self.to_json().values() for pattern in text.split(","))

    def hides(self, path: str) -> bool:
        """Whether `path` is in any of the lists: then it is not named to peers."""
        return any(patterns.matches(path) for patterns in (self.private, self.no_proxy, self.no_sumdb))

    def to_json(self) -> dict[str, str]:
        """The text of each list, by the key of its setting."""
        return {key: ",".join(filter(None, (getattr(self, key).text, getattr(self, key).also))) for key in KEYS}

    @classmethod
    def from_json(cls, table: Any) -> PrivateLists:
        """The inverse of `to_json`. Raises ValueError."""
        if not isinstance(table, dict) or not set(table) <= set(KEYS):
            raise ValueError("private must be an object with only the keys private, no_proxy and no_sumdb")
        if not all(isinstance(text, str) and len(text) <= MAX_TEXT for text in table.values()):
            raise ValueError(f"a pattern list must be a string of at most {MAX_TEXT} characters")
        private, no_proxy, no_sumdb = (Patterns(table.get(key, "")) for key in KEYS)
        return cls(private, no_proxy, no_sumdb)


EVERYTHING: Final = PrivateLists(Patterns("*"), Patterns("*"), Patterns("*"))


def lists_of_go(values: Mapping[str, str]) -> PrivateLists:
    """The lists for GOPRIVATE, GONOPROXY and GONOSUMDB; the last two default to GOPRIVATE."""
    private = values.get("GOPRIVATE", "")
    no_proxy, no_sumdb = values.get("GONOPROXY") or private, values.get("GONOSUMDB") or private
    no_proxy = private if no_proxy == BY_NODE else no_proxy
    together = ",".join(dict.fromkeys(filter(None, (private, no_proxy, no_sumdb))))
    return PrivateLists(parse_gos(together), parse_gos(no_proxy), parse_gos(no_sumdb))


def problems_of_go(values: Mapping[str, str]) -> Iterator[str]:
    """Error texts for patterns in the three variables that match nothing for go."""
    texts = {values.get(name, ""): name for name in reversed(GO_NAMES)}
    for text, name in texts.items():
        problem = problem_of_gos(name, text)
        if problem is not None:
            yield problem
