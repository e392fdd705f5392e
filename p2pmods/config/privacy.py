"""Decide which module paths are private now, by the node's settings, go's settings, and the shells of commands."""

from __future__ import annotations

import json
import threading
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import structlog

from p2pmods.config.private_lists import EVERYTHING, KEYS, PrivateLists, lists_of_go, problems_of_go
from p2pmods.config.secret_files import write_own
from p2pmods.config.shared_paths import SharedPaths
from p2pmods.config.swarm_patterns import without
from p2pmods.gomod.patterns import Patterns
from p2pmods.system.files import reading

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence
    from pathlib import Path

    from p2pmods.config.settings import Config
    from p2pmods.config.values import SwarmSetting
    from p2pmods.gocmd.settings import GoSettings

FILE_NAME: Final = "private.json"
MAX_FILE: Final = 64 << 20
MAX_REMEMBERED: Final = 1000  # different lists; more than that are taken for "everything"
MAX_ASKED: Final = 100_000  # module paths

# Whether a path is in a list whose own patterns do not match it; None: if a command's shell says so. A list that is
# "set" explicitly also decides which private paths may be sent, to a company's proxy, say.
_IS_LISTED: Final[Mapping[tuple[bool, bool], Mapping[str, bool | None]]] = {
    # private by the settings, shared by a swarm
    (False, False): {"private": None, "no_proxy": None, "no_sumdb": None, "set": None},
    (False, True): {"private": True, "no_proxy": True, "no_sumdb": True, "set": False},
    (True, False): {"private": True, "no_proxy": None, "no_sumdb": None, "set": False},
    # GONOPROXY leaves out what GOPRIVATE names: a company's proxy has it.
    (True, True): {"private": True, "no_proxy": None, "no_sumdb": True, "set": False},
}

log = structlog.get_logger()


class Privacy:
    """Asked before any module path leaves this machine; `private`, `no_proxy` and `no_sumdb` match paths.

    The paths of `shared` are in all three lists, unless go's settings call them private and yet ask a proxy for them;
    peers of their own swarm see them.

    Lists that the node's settings leave to go follow go's settings as they change. A path that is private in a
    command's shell is private during its session, and stays so until a command to which it is not private requests
    it: its files are in the store or in go's module cache by then, and background work, such as the search for
    proofs, must not reveal its name.
    """

    def __init__(self, config: Config, go: GoSettings) -> None:
        self._go = go
        self._from_go = tuple(key for key in KEYS if config.origins[key].startswith("go env"))
        self._decided = frozenset(KEYS[1:]).difference(
            self._from_go, (key for key in KEYS if config.origins[key] == "private")
        )
        self._settings = PrivateLists(config.private, config.no_proxy, config.no_sumdb)
        self._values = go.current()
        self._own = self._lists_of(self._values)
        # `go` may be a wrapper script that reports other settings than go's files.
        self._fixed = () if self._own == (self._settings,) else (self._settings,)
        self._own += self._fixed
        self._file = config.data / FILE_NAME
        self._remembered = _read(self._file)
        self._writing = threading.Lock()
        self._asked: set[str] = set()
        self.shared = SharedPaths()  # of the swarms that the node is in; `share` replaces them
        self.sessions: Callable[[], Iterable[PrivateLists]] = tuple  # the lists of commands that run now
        self.private, self.no_proxy, self.no_sumdb = (_Matcher(partial(self._is_listed, key)) for key in KEYS)

    def is_private(self, path: str) -> bool:
        """Whether module `path` must not be named to peers but those of its own swarm: it is in any of the lists."""
        return self.shared.matches(path) or any(lists.hides(path) for lists in (*self._now(), *self._said(path)))

    def is_private_to(self, path: str, said: Iterable[PrivateLists]) -> bool:
        """Whether the settings, or what a command `said`, name module `path`: so it is no stranger's choice."""
        return self.shared.matches(path) or any(lists.hides(path) for lists in (*self._now(), *said))

    def owner(self, path: str) -> SwarmSetting | None:
        """As SharedPaths.owner; None also while a command runs whose own setting `private` names the path."""
        owner = self.shared.owner(path)
        if owner is None or any(lists.is_explicit and lists.private.matches(path) for lists in self.sessions()):
            return None
        return owner

    def note_asked(self, path: str) -> None:
        """A command requests `path`. If only a finished command's shell made it private, it no longer is."""
        if path in self._asked or not any(lists.hides(path) for lists in self._remembered):
            return
        if not any(lists.hides(path) for lists in (*self._now(), *self.sessions())):
            if len(self._asked) >= MAX_ASKED:
                self._asked = set()
            self._asked.add(path)

    def share(self, shared: SharedPaths) -> None:
        """Replace `shared`. A path that no swarm shares any more stays private like one of a finished command's: its
        files are still here. Blocks."""
        gone = without(Patterns(self.shared.patterns()), Patterns(shared.patterns()))
        if gone:
            self.remember([PrivateLists(gone, gone, gone)])
        self.shared = shared

    def remember(self, said: Sequence[PrivateLists]) -> None:
        """Save the private lists of a command with an open session, also for the next start. Blocks."""
        with self._writing:
            new = tuple(lists for lists in said if lists not in self._remembered)
            if new:
                together = (*self._remembered, *new)
                self._remembered = together if len(together) <= MAX_REMEMBERED else (EVERYTHING,)
            self._asked -= {path for path in self._asked.copy() if any(lists.hides(path) for lists in said)}
            if new:
                try:
                    write_own(self._file, [lists.to_json() for lists in self._remembered])
                except OSError as error:
                    log.warning("failed to save private patterns; they last only until a restart", reason=str(error))

    @property
    def state(self) -> tuple[object, ...]:
        """A value that changes whenever the set of private paths may have changed."""
        return self._now(), self._remembered, len(self._asked), self.shared

    def to_json(self) -> dict[str, Any]:
        """For `status`: the patterns in force, those from shells only, and faulty patterns in go's settings."""
        own = self._now()
        remembered = dict.fromkeys(str(lists.private) for lists in self._remembered)
        return {
            "patterns": str(own[0].private),
            "shells": [text for text in remembered if text and text != str(own[0].private)],
            "problems": list(problems_of_go(self._values[0])) if self._from_go else [],
        }

    def _is_listed(self, key: str, path: str) -> bool:
        own = self._now()
        if any(getattr(lists, key).matches(path) for lists in own):
            return True
        row = _IS_LISTED[any(lists.private.matches(path) for lists in own), self.shared.matches(path)]
        verdict = row["set" if key in self._decided else key]
        return any(getattr(lists, key).matches(path) for lists in self._said(path)) if verdict is None else verdict

    def _said(self, path: str) -> Iterable[PrivateLists]:
        return self.sessions() if path in self._asked else self._remembered

    def _now(self) -> tuple[PrivateLists, ...]:
        """The lists of the node's settings, with go's current ones where the settings leave that to go."""
        if not self._from_go:
            return self._own
        values = self._go.current()
        if values is not self._values:
            own = (*self._lists_of(values), *self._fixed)
            if own[0] != self._own[0]:
                log.info("private patterns changed in Go's settings", private=str(own[0].private) or "none")
            self._own, self._values = own, values
        return self._own

    def _lists_of(self, readings: Sequence[Mapping[str, str]]) -> tuple[PrivateLists, ...]:
        said = map(lists_of_go, readings)
        return tuple(replace(self._settings, **{key: getattr(lists, key) for key in self._from_go}) for lists in said)


class _Matcher:
    """A PathMatcher for one of the lists, as it is at the time of each call."""

    def __init__(self, matches: Callable[[str], bool]) -> None:
        self.matches = matches


def _read(file: Path) -> tuple[PrivateLists, ...]:
    """The private lists of shells in earlier runs; if they cannot be read, everything is private."""
    try:
        with reading(file) as opened:
            table = json.loads(opened.read(MAX_FILE))
        return tuple(map(PrivateLists.from_json, table))
    except FileNotFoundError:
        return ()
    except (OSError, ValueError, TypeError, RecursionError) as error:
        log.warning(
            "cannot read saved private patterns; treating each module as private until a command requests it",
            reason=str(error),
        )
        return (EVERYTHING,)
