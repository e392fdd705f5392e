"""The files that this machine wants kept besides those of its projects."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache, partial
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.builds.projects.location import Location
    from p2pmods.builds.projects.registry import Projects
    from p2pmods.builds.projects.used_files import UsedFiles
    from p2pmods.config.privacy import Privacy
    from p2pmods.protocol.replication.needs import Need


@dataclass(frozen=True, slots=True)
class Extras:
    """Lists the extra files, the most important first, without those whose paths might leak.

    The methods block. They list only the files from the locations that `is_included` accepts.
    """

    projects: Projects
    used_files: UsedFiles
    privacy: Privacy

    def used(self, is_included: Callable[[Location], bool] = lambda _: True) -> list[Need]:
        """Return the files that `go` commands have used recently. A private one is of no use without its hash."""
        honors = cache(self.privacy.honors)
        uses = ((caller, need) for caller, need in self.used_files.recent() if is_included(caller.location))
        needs = (need for caller, need in uses if honors(caller.private, need.path))
        return [need for need in dict.fromkeys(needs) if need.h1 or self.privacy.may_tell_peers(need.path)]

    def of_repositories(self, is_included: Callable[[Location], bool] = lambda _: True) -> list[Need]:
        """Return the files for the rest of the projects' repositories.

        The patterns of all projects apply, because one repository can contain several of them.
        """
        projects = self.projects.all()
        private = {lists for project in projects for lists in project.settings.private}
        is_allowed = cache(partial(self.privacy.honors, private))
        needs = (need for project in projects if is_included(project.whole_location) for need in project.rest)
        return [need for need in dict.fromkeys(needs) if is_allowed(need.path)]
