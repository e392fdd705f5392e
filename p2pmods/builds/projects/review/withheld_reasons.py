"""The reasons to withhold a module path, and those that follow from the saved projects; see `path_review.py`."""

from __future__ import annotations

from enum import StrEnum, auto
from typing import TYPE_CHECKING

from p2pmods.builds.projects.known.known_project import UNREAD
from p2pmods.builds.projects.known.privacy_hints import owner_of
from p2pmods.config.values.private_lists import PrivateLists, has_sumdb_mark

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from p2pmods.builds.projects.known.registry import KnownProject
    from p2pmods.protocol.replication.needs import Need


class Reason(StrEnum):
    """Why a path is withheld. If there are several reasons, the first one counts."""

    SCRIPT = auto()  # The project's scripts call it private.
    CLONED = auto()  # `go` has cloned it.
    OWNER = auto()  # It has the same owner as the project, its Git remote or a module that `go` has cloned.
    VENDORED = auto()  # The project is vendored.
    UNREAD = auto()  # The node has not been able to read the project's scripts and remotes.
    NO_PROXY_KNOWN = auto()  # It is private; see `PathReview.review_routes`.

    @property
    def is_firm(self) -> bool:
        """Whether it outlasts a confirmation."""
        return self in (Reason.SCRIPT, Reason.CLONED)

    @property
    def concerns_path(self) -> bool:
        """Whether it says something about the path itself, and so holds in other projects too."""
        return self.is_firm or self is Reason.OWNER


def paths_of(projects: Iterable[KnownProject]) -> set[str]:
    return _paths_in(needs for project in projects for needs in project.lists.values())


def _paths_in(lists: Iterable[Sequence[Need]]) -> set[str]:
    distinct = {id(needs): needs for needs in lists}  # Projects share their equal lists.
    return {need.path for needs in distinct.values() for need in needs}


def owners_of(repository: Sequence[KnownProject]) -> set[str]:
    """Return the owners of a repository's projects, and of its modules that nobody has built here."""
    modules = set[str]().union(*{paths for project in repository for paths in project.committed.modules.values()})
    modules.update(*(project.location.modules for project in repository))  # An earlier release saved no owners.
    return set(map(owner_of, modules)).union(*(project.hints.owners for project in repository))


def project_reasons(repository: Sequence[KnownProject]) -> dict[str, Reason]:
    """Return the reasons that apply to all paths of some projects in a repository."""
    read = [project for project in repository if project.hints.is_complete]
    unread = paths_of(repository) - paths_of(read)
    vendored = paths_of(project for project in repository if project.hints.is_vendored)
    others = [project for project in read if not project.hints.is_vendored]
    vendored -= _paths_in(needs for project in others for needs in (project.listed, project.fetched))
    return dict.fromkeys(vendored, Reason.VENDORED) | dict.fromkeys(unread, Reason.UNREAD)


def is_confirmed(repository: Sequence[KnownProject], private: Sequence[PrivateLists]) -> bool:
    """GOSUMDB=off names no path, so a confirmation with it says nothing about a build without it."""
    confirmed = (project for project in repository if project.is_confirmed and project.problem != UNREAD)
    return any(has_sumdb_mark(private) or not has_sumdb_mark(project.confirmed_private) for project in confirmed)


def deciding_reason(verdicts: set[Reason | None]) -> Reason | None:
    """Combine the verdicts of several projects on one path, where None means that one has no objection."""
    reasons = (reason for reason in Reason if reason in verdicts)
    return next((reason for reason in reasons if reason.concerns_path or None not in verdicts), None)
