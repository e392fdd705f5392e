"""What the node knows about one project."""

from __future__ import annotations

import math
import secrets
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.builds.projects.git.location import UNKNOWN, Location
from p2pmods.builds.projects.known.privacy_hints import PrivacyHints, Search
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH
from p2pmods.protocol.replication.needs import Need

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Mapping

    from p2pmods.config.values.private_lists import PrivateLists
    from p2pmods.go.gocmd.build_mode import BuildMode
    from p2pmods.go.gomod.go_line import GoLine

UNREAD: Final = "it has not been read yet"
ID_SIZE: Final = 8  # bytes
_HOUR: Final = 3600  # seconds


class Whereabouts(NamedTuple):
    """The fields of a `KnownProject` that decide whether it has moved on."""

    real_path: str
    at: float
    is_added: bool
    mount: str = ""
    repository: str = ""
    missing_since: float = 0.0
    is_deleted: bool = False


@dataclass(frozen=True, slots=True)
class BuildSettings:
    """The private patterns and the GOTOOLCHAIN of a command."""

    private: tuple[PrivateLists, ...] = ()
    toolchain: str = ""


@dataclass(frozen=True, slots=True)
class Committed:
    """The `location` that a project had when its commits were read, and the module paths in them by repository."""

    location: Location = UNKNOWN
    modules: Mapping[str, frozenset[str]] = field(default_factory=dict)
    go_lines: frozenset[GoLine] = frozenset()  # those that choose the toolchains of the fetched commits
    incoming: tuple[Need, ...] = ()  # those of the `fetched` needs that the upstream of the current branch has
    old: tuple[Need, ...] = ()  # those of the `rest` that only old releases need, or only go.work.sum lists
    scripted: frozenset[str] = frozenset()  # as in `PrivacyHints`, for all needs and from the commits too
    unsearched: frozenset[str] = frozenset()  # the paths that only commits need whose search is incomplete
    spelled: frozenset[str] = frozenset()  # as in `PrivacyHints`, for all needs and from the commits too
    is_outdated: bool = False  # An earlier release has found `scripted`, by other rules.


@dataclass(frozen=True, slots=True)
class KnownProject:
    """A project, with the `settings` of the command that last used it, at the Unix time `at`.

    `listed` and `build` are the `Needs` of its working tree, and `fetched` those of the commits that Git has fetched.
    `rest` are those of its repository's other modules, branches and tags, which have a lower priority than its own
    `needs`. `id` is all that teammates learn about its identity.

    The needs cover all `modes` in which it was built. If there is a `problem`, they may be incomplete or out of date.
    The `expired_modes` count again if the clock turns out to have been ahead.
    """

    directory: str
    at: float = 0.0
    settings: BuildSettings = field(default_factory=BuildSettings)
    listed: tuple[Need, ...] = ()
    build: tuple[Need, ...] = ()
    fetched: tuple[Need, ...] = ()
    rest: tuple[Need, ...] = field(default=(), kw_only=True)
    modes: tuple[BuildMode, ...] = field(default=(), kw_only=True)
    expired_modes: tuple[BuildMode, ...] = field(default=(), kw_only=True)
    go_lines: frozenset[GoLine] = field(default=frozenset(), kw_only=True)  # those that choose its toolchains
    problem: str = field(default="", kw_only=True)
    # When a detached HEAD was checked out, or 0 unless that was after the last use.
    checked_out_at: float = field(default=0.0, kw_only=True)
    location: Location = field(default=UNKNOWN, kw_only=True)
    committed: Committed = field(default_factory=Committed, kw_only=True)
    is_added: bool = False  # by `p2pmods projects add`, so it never rests
    is_confirmed: bool = field(default=False, kw_only=True)  # its `settings` are those for downloading its modules
    confirmed_private: tuple[PrivateLists, ...] = field(default=(), kw_only=True)  # `settings` always include these
    confirmed_paths: frozenset[str] = field(default=frozenset(), kw_only=True)  # doubtful until a download
    has_run_get: bool = field(default=False, kw_only=True)  # `p2pmods get` has confirmed its settings
    hints: PrivacyHints = field(default=PrivacyHints(), kw_only=True)
    mount: str = field(default="", kw_only=True)  # the mount point of its disk, if that is known
    missing_since: float = field(default=0.0, kw_only=True)  # when its directory was found to be gone, or 0
    is_deleted: bool = field(default=False, kw_only=True)  # its directory was still gone a month later
    is_tool_clone: bool = field(default=False, kw_only=True)  # an earlier release took it for a project
    is_local: bool = False  # an exclusion covers it
    real_path: str = ""
    id: bytes = field(default_factory=lambda: secrets.token_bytes(ID_SIZE))

    @property
    def repository(self) -> str:
        """The name of its repository, which all worktrees share. A project outside a repository stands for itself."""
        return self.location.repository or self.real_path or self.directory

    @property
    def scripted(self) -> frozenset[str]:
        """The patterns of the needed owners that its working tree or its commits mention."""
        return self.hints.scripted | self.committed.scripted

    @property
    def spelled(self) -> frozenset[str]:
        """The patterns for its needs that a value in its working tree or its commits spells out."""
        return self.hints.spelled | self.committed.spelled

    def has_searched_for(self, paths: Iterable[str]) -> bool:
        """Return whether its working tree has been searched since it began to need `paths`."""
        return self.hints.search is not Search.PENDING and {need.path for need in self.listed}.issuperset(paths)

    @property
    def checkout(self) -> Whereabouts:
        at = math.ceil(self.at / _HOUR) * _HOUR  # Otherwise each command would change it.
        path, repository = self.real_path or self.directory, self.location.repository
        return Whereabouts(path, at, self.is_added, self.mount, repository, self.missing_since, self.is_deleted)

    @property
    def lists(self) -> dict[str, tuple[Need, ...]]:
        """Its lists of needs, by name. Equal lists of all known projects are one object."""
        return {
            "listed": self.listed,
            "build": self.build,
            "fetched": self.fetched,
            "incoming": self.committed.incoming,
            "rest": self.rest,
            "old": self.committed.old,
        }

    @property
    def needs_key(self) -> object:
        """A cheap key that existing projects share only if they have the same `needs` and settings."""
        return id(self.listed), id(self.build), id(self.fetched), self.is_local, self.settings

    @property
    def whole_location(self) -> Location:
        """The location of all its needs. Those from commits are read later than those of the working tree."""
        if self.committed.location == self.location or not (self.fetched or self.rest):
            return self.location
        return self.location.including(self.committed.location)

    def needing_only(self, kept: Container[Need]) -> KnownProject:
        """Return the project with no needs but the `kept` ones of its working tree."""
        listed = tuple(need for need in self.listed if need in kept)
        build = tuple(need for need in self.build if need in kept)
        committed = replace(self.committed, incoming=(), old=())
        return replace(self, listed=listed, build=build, fetched=(), rest=(), committed=committed)

    def needs(self, platforms: Iterable[str] = ()) -> tuple[Need, ...]:
        """Return all files to keep, with its toolchains for each of `platforms` (GOOS-GOARCH) too."""
        needs = dict.fromkeys((*self.build, *self.listed, *self.fetched))
        prefix = f"{TOOLCHAIN_PATH}@"
        for need in [need for need in needs if need.name.startswith(prefix) and not (need.h1 or self.is_local)]:
            release = need.name.removesuffix(".zip").rpartition(".")[0]
            needs |= dict.fromkeys(Need(f"{release}.{platform}.zip") for platform in platforms)
        return tuple(needs)


def distinct(projects: Iterable[KnownProject]) -> list[KnownProject]:
    """Return the first of all projects that have the same `needs` and settings, as those of worktrees do."""
    found: dict[object, KnownProject] = {}
    for project in projects:
        found.setdefault(project.needs_key, project)
    return list(found.values())


class NeedList(tuple[Need, ...]):  # noqa: SLOT001  # A subclass of tuple can have no slots.
    """A tuple that remembers its hash, so that a list that thousands of projects share is cheap as a key."""

    def __hash__(self) -> int:
        return self._hash

    @cached_property
    def _hash(self) -> int:
        return super().__hash__()


class NeedPool:
    """Makes equal needs, and equal tuples of them, one object. It starts with those of `projects`."""

    def __init__(self, projects: Iterable[KnownProject]) -> None:
        self._by_id = {id(needs): needs for project in projects for needs in project.lists.values()}
        self._lists = {needs: needs for needs in self._by_id.values()}
        self._needs = {need: need for needs in self._lists for need in needs}

    def share(self, needs: tuple[Need, ...]) -> tuple[Need, ...]:
        if id(needs) in self._by_id:  # A tuple does not remember its hash.
            return needs
        if (shared := self._lists.get(needs)) is None:
            shared = NeedList(self._needs.setdefault(need, need) for need in needs)
            self._lists[shared] = shared
            self._by_id[id(shared)] = shared
        return shared
