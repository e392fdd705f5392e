"""The files that this machine wants kept besides those of its projects, and the privacy rule for all of them."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache, partial
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from p2pmods.builds.projects.location import Location
    from p2pmods.builds.projects.registry import Projects
    from p2pmods.builds.projects.used_files import UsedFiles
    from p2pmods.config.privacy import Privacy
    from p2pmods.config.private_lists import PrivateLists
    from p2pmods.protocol.replication.needs import Need


def is_hidden(path: str, private: Iterable[PrivateLists], privacy: Privacy) -> bool:
    """Return whether the node might send `path` somewhere that a project's own `private` patterns forbid.

    The node remembers those patterns, but a later command in another project may have overruled them.
    """
    return any(
        lists.hides(path)
        and (
            privacy.may_tell_peers(path)
            or (lists.no_proxy.matches(path) and privacy.may_ask_proxy(path))
            or (lists.no_sumdb.matches(path) and privacy.may_ask_sumdb(path))
            or (lists.is_explicit and privacy.owner(path) is not None)
        )
        for lists in private
    )


@dataclass(frozen=True, slots=True)
class Extras:
    """Lists the extra files, the most important first, without those that `is_hidden`.

    The methods block. They list only the files from the locations that `is_included` accepts.
    """

    projects: Projects
    used_files: UsedFiles
    privacy: Privacy

    def used(self, is_included: Callable[[Location], bool] = lambda _: True) -> list[Need]:
        """Return the files that `go` commands have used recently. A private one is of no use without its hash."""
        hides = cache(partial(is_hidden, privacy=self.privacy))
        uses = ((caller, need) for caller, need in self.used_files.recent() if is_included(caller.location))
        needs = (need for caller, need in uses if not hides(need.path, caller.private))
        return [need for need in dict.fromkeys(needs) if need.h1 or self.privacy.may_tell_peers(need.path)]

    def of_repositories(self, is_included: Callable[[Location], bool] = lambda _: True) -> list[Need]:
        """Return the files for the rest of the projects' repositories.

        The patterns of all projects apply, because one repository can contain several of them.
        """
        projects = self.projects.all()
        private = {lists for project in projects for lists in project.settings.private}
        hides = cache(partial(is_hidden, private=private, privacy=self.privacy))
        needs = (need for project in projects if is_included(project.whole_location) for need in project.rest)
        return [need for need in dict.fromkeys(needs) if not hides(need.path)]
