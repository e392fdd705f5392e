"""Works out which files `keeper.py` should fetch, and in which order.

The files of this machine's projects come first. A path that may be private is only linked from Go's module cache; see
`path_review.py`. The toolchains for teammates' projects come next, because often no teammate has them.

The files in `extras.py` come last, and only as far as there is room. Anyone who can push a branch decides what a
repository needs, so there is also a daily limit on their downloads.
"""

from __future__ import annotations

import math
import time
from collections import defaultdict
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.builds.projects.known.known_project import UNREAD, distinct
from p2pmods.builds.projects.known.privacy_hints import Search
from p2pmods.builds.projects.retention.large_graphs import is_large
from p2pmods.go.gomod.semver import is_pseudo_version, sort_key
from p2pmods.protocol.replication.needs import Need
from p2pmods.store.deletion_rule import Demand

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from p2pmods.builds.projects.known.registry import KnownProject, Projects
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.projects.retention.inventory import Inventory, KeptFile
    from p2pmods.builds.projects.review.reviewer import PathReviewer
    from p2pmods.builds.replication.extras import Extras
    from p2pmods.config.privacy.privacy import Privacy, PrivacyDecision
    from p2pmods.config.values.private_lists import PrivateLists
    from p2pmods.go.gomod.module import FileKey
    from p2pmods.proxy.fetch.cache_contents import LocalFiles

GLANCE_DURATION: Final = 3600  # seconds for which a detached HEAD waits for a `go` command
_DAY: Final = 86400  # seconds
_REVIEW_INTERVAL: Final = 3600  # seconds between checks of whether a limit still holds back extra files


class WantedFile(NamedTuple):
    """A name with its hash in go.sum, or "". After a moved tag, two projects need one name with different hashes."""

    key: FileKey
    h1: str


@dataclass(frozen=True, slots=True)
class Missing:
    """How to fetch a file. `is_required` means that a build is known to read it, or may soon."""

    is_required: bool
    privacy: PrivacyDecision = field(compare=False)
    demand: Demand = Demand.OWN
    is_withheld: bool = False  # a change resets its attempts


@dataclass(slots=True)
class MissingExtras:
    """Chooses the extra files to fetch, and keeps track of how many more bytes each kind may take.

    `budget` returns the bytes that this machine's own files may take, down to a given demand.
    """

    extras: Extras
    inventory: Inventory
    local_files: LocalFiles
    budget: Callable[[Demand], float]
    limits: ProjectLimits
    _allowance: dict[Demand, float] = field(default_factory=dict)  # the bytes that may still be fetched
    _sizes: dict[Need, int] = field(default_factory=dict)  # of the extra zips that have been here
    _has_oversized: bool = False

    @property
    def is_limited(self) -> bool:
        return self._has_oversized or any(size <= 0 for size in self._allowance.values())

    def has_room(self, demand: Demand) -> bool:
        return self._allowance.get(demand, math.inf) > 0

    def count_arrival(self, demand: Demand, size: int) -> None:
        if demand in self._allowance:
            self._allowance[demand] -= size

    def find(self, kept: dict[Need, KeptFile]) -> dict[WantedFile, Missing]:
        """Return the extra files to fetch, and set the allowances. `kept` has the projects' files. Blocks."""
        missing: dict[WantedFile, Missing] = {}
        allowance: dict[Demand, float] = {}
        kinds = {Demand.USED: self.extras.used(), Demand.REPOSITORY: self.extras.of_repositories()}
        sizes = {need: size for need, size in self._sizes.items() if any(need in it for it in kinds.values())}
        oversized = set[Need]()
        for demand, needs in kinds.items():
            extra = {need: file for need, file in self.inventory.find(needs).items() if need not in kept}
            kept = kept | extra
            sizes |= {need: file.size for need, file in extra.items() if need.is_zip}
            new = self._obtainable(demand, needs, extra, kept)
            if not new:
                continue
            room = self.budget(demand) - sum(file.size for file in kept.values())
            # An evicted zip that does not fit would only be evicted again.
            oversized.update(need for need in new if sizes.get(need, 0) > room)
            if demand is Demand.REPOSITORY:
                today = self.inventory.downloaded_since(extra, time.time() - _DAY)
                room = min(room, self.limits.max_daily_repository_bytes - today)
            allowance[demand] = room
            for need, decision in new.items():
                if room > 0 and need not in oversized:
                    missing.setdefault(WantedFile(need.key, need.h1), Missing(False, decision, demand))
        self._allowance = allowance
        self._sizes = sizes
        self._has_oversized = bool(oversized)
        return missing

    def _obtainable(
        self, demand: Demand, needs: dict[Need, PrivacyDecision], extra: Iterable[Need], kept: dict[Need, KeptFile]
    ) -> dict[Need, PrivacyDecision]:
        """Return the `needs` that are not `kept` yet, and may be downloaded or linked. `extra` are kept for them."""
        new = [need for need in needs if need not in kept and not self.inventory.is_refused(need.name)]
        only_linked = self._not_downloaded(demand, (*extra, *new))
        if to_link := only_linked.intersection(new):
            held = self.local_files.filter_held([need.key for need in to_link])
            new = [need for need in new if need not in only_linked or need.key in held]
        infos = self._missing_infos({need: needs[need] for need in (*extra, *new) if need not in only_linked})
        decisions = needs | infos
        # The `.info` files come first, so that no limit or outage leaves a zip without its time.
        return {need: decisions[need] for need in (*infos, *new)}

    def _missing_infos(self, needs: dict[Need, PrivacyDecision]) -> dict[Need, PrivacyDecision]:
        """Return the missing `.info` files of the releases whose zips are among `needs`."""
        infos = {info: needs[need] for need in needs for info in _infos([need])}
        found = self.inventory.find(infos)
        missing = (info for info in infos if info not in found and _can_fetch_info(self.extras.privacy, info.path))
        return {info: infos[info] for info in missing if not is_pseudo_version(info.key.module.version)}

    def _not_downloaded(self, demand: Demand, needs: Iterable[Need]) -> set[Need]:
        """Return those extra files that are only taken from Go's module cache."""
        if demand is Demand.REPOSITORY:
            return self.extras.rarely_needed().intersection(needs)
        # Without a team, each used file was here once, so someone has deleted it.
        return set() if self.extras.used_files.is_sharing else set(needs)


@dataclass(frozen=True, slots=True)
class MissingFiles:
    """Compares what this machine wants with what it has. `toolchains` returns the zips for teammates' projects."""

    projects: Projects
    inventory: Inventory
    local_files: LocalFiles
    privacy: Privacy
    review: PathReviewer
    toolchains: Callable[[], tuple[Need, ...]]
    optional: MissingExtras

    def wishes(self) -> object:
        """Return a value that changes whenever other files may be wanted. A download does not change it."""
        return self.projects.version, self.optional.extras.used_files.version, self.toolchains()

    def circumstances(self) -> object:
        """Return a value that changes whenever `find` may have another result for the same `wishes`."""
        review = self.optional.is_limited and time.time() // _REVIEW_INTERVAL
        glances = sum(map(_is_glance, self.projects.known()))
        return self.inventory.version, self.privacy.state, review, glances

    def find(self) -> dict[WantedFile, Missing]:
        """Return the files to fetch, the most urgent first. Blocks. Raises StoreError."""
        plan, kept = self._find_for_projects()
        for need in self.toolchains():
            decision = self.privacy.for_project((), need.path)
            plan.setdefault(WantedFile(need.key, ""), Missing(True, decision, Demand.KEPT_FOR_TEAM))
        names = {file.key for file in plan}
        for file, item in self.optional.find(kept).items():
            # The checksum database allows only one content, whatever the go.sum of a branch says.
            if file.key not in names or (file.h1 and not self.privacy.may_ask_sumdb(file.key.module.path)):
                plan.setdefault(file, item)
                names.add(file.key)
        return self._without_withheld(plan)

    def find_linkable(self, missing: dict[WantedFile, Missing]) -> set[WantedFile]:
        """Return those of this machine's own files that are already on its disk. Blocks."""
        own = [file for file, item in missing.items() if item.demand is not Demand.KEPT_FOR_TEAM]
        held = self.local_files.filter_held([file.key for file in own])
        return {file for file in own if file.key in held}

    def _find_for_projects(self) -> tuple[dict[WantedFile, Missing], dict[Need, KeptFile]]:
        """Return the projects' missing files, and their kept ones.

        The most recent project comes first, and its metadata before its zips. But the files that an offline build
        reads come before all others, and zips that go.sum lists only for the tests of dependencies come last.
        """
        projects = list(self._with_repository_orders())
        self.review.update()
        projects = [project for project in projects if not self._awaits_reading(project)]
        missing: dict[Need, PrivacyDecision] = {}
        required = set[Need]()
        kept: dict[Need, KeptFile] = {}
        seen: dict[object, set[Need]] = {}  # by the private patterns; projects have most files in common
        for project in distinct(map(_without_glance, projects)):
            known = seen.setdefault(project.settings.private, set())
            needs = set(project.needs(self.projects.platforms)) - known
            known |= needs
            needs |= set(_infos(needs))
            if needs and not is_large(project.listed):
                needs |= set(_newest_infos(project.listed))
            found = self.inventory.find(needs)
            kept |= found
            # One project's own GOPROXY list may be broken, which must not keep a public file from another.
            detoured = {need for need in needs & missing.keys() if missing[need].proxies}
            public = self._allowed(project, (need for need in detoured if self.review.is_verified(need.path)))
            missing |= {need: decision for need, decision in public.items() if not decision.proxies}
            missing |= self._allowed(project, needs.difference(found).difference(missing))
            required |= missing.keys() & project.build
            required |= (missing.keys() & project.fetched).difference(project.listed)
        in_order = sorted(missing, key=lambda need: (need not in required, need not in required and need.is_zip))
        return {WantedFile(need.key, need.h1): Missing(need in required, missing[need]) for need in in_order}, kept

    def _awaits_reading(self, project: KnownProject) -> bool:
        """Return whether some paths of a project may be withheld only until its files have been searched.

        Its files wait for that, because a withheld file that is linked may stay unchecked for good.
        """
        is_readable = not project.problem and project.directory not in self.projects.missing
        is_due = project.problem == UNREAD or (is_readable and project.hints.search is Search.PENDING)
        return is_due and any(self.privacy.is_withheld(need.path) for need in project.listed)

    def _with_repository_orders(self) -> Iterator[KnownProject]:
        """Yield the projects. One without its own GOPROXY list, such as a new worktree, gets its repository's."""
        marks: dict[str, set[PrivateLists]] = defaultdict(set)
        for project in self.projects.known():
            marks[project.repository].update(lists for lists in project.settings.private if lists.order)
        for project in self.projects.all():
            own, shared = project.settings.private, marks[project.repository]
            if shared and shared.isdisjoint(own):
                yield replace(project, settings=replace(project.settings, private=(*own, *shared)))
            else:
                yield project

    def _without_withheld(self, missing: dict[WantedFile, Missing]) -> dict[WantedFile, Missing]:
        """Leave out the files of withheld paths, unless they can be linked. Blocks."""
        self.review.update(key.module.path for (key, _), item in missing.items() if item.demand is Demand.USED)
        withheld = {key for key, _ in missing if self.privacy.is_withheld(key.module.path)}
        held = self.local_files.filter_held(list(withheld)) if withheld else set()
        self.review.review_routes(key.module.path for key, _ in missing)
        return {
            file: replace(item, is_withheld=self.review.forbids_download(file.key.module.path))
            for file, item in missing.items()
            if file.key in held or file.key not in withheld
        }

    def _allowed(self, project: KnownProject, needs: Iterable[Need]) -> dict[Need, PrivacyDecision]:
        """Return those of a project's `needs` that may be requested, with the zips last."""
        allowed = {}
        for need in sorted(needs, key=lambda need: (need.is_zip, need)):
            is_wanted = not need.name.endswith(".info") or _can_fetch_info(self.privacy, need.path)
            is_wanted = is_wanted or self.privacy.is_withheld(need.path)
            decision = self.privacy.for_project(project.settings.private, need.path)
            if is_wanted and decision.is_allowed and not self.inventory.is_refused(need.name):
                allowed[need] = decision
        return allowed


def _can_fetch_info(privacy: Privacy, path: str) -> bool:
    """Return false if only version control has the file. A copy from a teammate brings its own."""
    return privacy.may_tell_peers(path) or privacy.may_ask_proxy(path)


def _is_glance(project: KnownProject) -> bool:
    """Return whether the user has just checked out a tag or a commit, and may only want to read it."""
    return bool(project.checked_out_at) and abs(time.time() - project.checked_out_at) < GLANCE_DURATION


def _without_glance(project: KnownProject) -> KnownProject:
    return replace(project, listed=project.fetched, build=()) if _is_glance(project) else project


def _newest_infos(needs: Iterable[Need]) -> Iterator[Need]:
    """Yield the `.info` file of each path's newest version, which `go list -m all` would otherwise wait for."""
    versions: dict[str, set[str]] = {}
    for need in needs:
        if need.h1:
            path, _, version = need.name.rpartition(".")[0].rpartition("@")
            versions.setdefault(path, set()).add(version)
    for path, listed in versions.items():
        yield Need(f"{path}@{max(listed, key=sort_key)}.info")


def _infos(needs: Iterable[Need]) -> Iterator[Need]:
    """Yield the `.info` files of the zips. `go get -u` needs their times, and all others can be synthesized."""
    return (Need(f"{need.name.removesuffix('.zip')}.info") for need in needs if need.is_zip and need.h1)
