"""The files that this machine wants kept besides those of its projects.

A project's go.sum does not cover a whole day of offline work. The user also runs tools, switches branches and builds
other modules of the repository. The *extras* are the files for that: those that commands have used recently, and
those that the rest of each repository needs.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from p2pmods.builds.projects.git.location import Location
    from p2pmods.builds.projects.known.registry import Projects
    from p2pmods.builds.projects.retention.used_files import UsedFiles
    from p2pmods.config.privacy.privacy import Privacy, PrivacyDecision
    from p2pmods.config.values.private_lists import PrivateLists
    from p2pmods.protocol.replication.needs import Need


@dataclass(frozen=True, slots=True)
class Extras:
    """Lists the extra files, the most important first, each with the privacy decision that allows it.

    The methods block. They list only the files from the locations that `is_included` accepts.
    """

    projects: Projects
    used_files: UsedFiles
    privacy: Privacy

    def used(self, is_included: Callable[[Location], bool] | None = None) -> dict[Need, PrivacyDecision]:
        """Return the files that `go` commands have used recently. A private one is of no use without its hash.

        With `is_included`, they are for a team, and so only those that the user has agreed to share.
        """
        uses = self.used_files.recent() if is_included is None else self.used_files.shared(is_included)
        decide = cache(self.privacy.for_project)
        found: dict[Need, PrivacyDecision] = {}
        for caller, need in uses:
            if (decision := decide(caller.private, need.path)).is_allowed:
                found.setdefault(need, decision)
        return {need: found[need] for need in found if need.h1 or self.privacy.may_tell_peers(need.path)}

    def of_repositories(
        self, is_included: Callable[[Location], bool] = lambda _: True
    ) -> dict[Need, PrivacyDecision]:
        """Return the files for the rest of the projects' repositories.

        The patterns of all projects apply, even resting ones, because one repository can contain several. GOSUMDB=off
        and GOPROXY cover every path, so they apply only within their own repository.
        """
        projects = self.projects.known()
        patterns = frozenset(lists for project in projects for lists in project.settings.private if not lists.is_mark)
        by_repository: dict[str, frozenset[PrivateLists]] = {}
        for project in projects:
            earlier = by_repository.get(project.location.repository, patterns)
            by_repository[project.location.repository] = earlier.union(project.settings.private)
        decide = cache(self.privacy.for_project)
        found: dict[Need, PrivacyDecision] = {}
        seen = set[tuple[int, object]]()  # The projects of a repository have the same `rest`.
        for project in self.projects.all():
            private = by_repository.get(project.location.repository) or patterns.union(project.settings.private)
            if (id(project.rest), private) in seen or not is_included(project.whole_location):
                continue
            seen.add((id(project.rest), private))
            for need in project.rest:
                if (decision := decide(private, need.path)).is_allowed:
                    found[need] = decision
        return found

    def rarely_needed(self) -> set[Need]:
        """Return the public files in `Committed.old`. They are kept if they are here, but not downloaded."""
        pairs = {(id(item.rest), id(item.committed.old)): item for item in self.projects.all()}
        old = {need for project in pairs.values() for need in project.committed.old}
        for project in pairs.values():
            old -= set(project.rest).difference(project.committed.old)
        return {need for need in old if self.privacy.counts_as_public(need.path)}
