"""Fits any number of projects into the limited number of sets in a catalog.

A member announces its files in a catalog, which has room for a limited number of lists, or *sets*. A teammate copies
a set whole or not at all, so one set for each project works best, but a machine may have too many projects for that.
The projects of the largest repositories then share their sets, and as a last resort different repositories do.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, NamedTuple

from p2pmods.protocol.replication.go_lines import MAX_GO_LINES
from p2pmods.protocol.replication.needs import MAX_NEEDS

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from p2pmods.go.gomod.go_line import GoLine
    from p2pmods.protocol.replication.needs import Need


class Bundle(NamedTuple):
    """The announced `files` and `go_lines` of the projects with these `ids`. Its set has the first ID."""

    ids: tuple[bytes, ...]
    repository: object
    files: frozenset[Need]
    go_lines: frozenset[GoLine] = frozenset()

    @property
    def size(self) -> int:
        return len(self.files) + len(self.go_lines)


def fit(projects: Sequence[Bundle], max_sets: int, max_files: int) -> list[Bundle]:
    """Merge projects until they are within the limits, if that is possible.

    The result is in the order of `projects`, but does not otherwise depend on it, so a build changes no catalog.
    """
    groups: dict[object, list[Bundle]] = defaultdict(list)
    for project in sorted(projects, key=lambda item: item.ids):
        if project.size:
            groups[project.repository].append(project)

    def fits(bundles: Sequence[Bundle]) -> bool:
        return len(bundles) <= max_sets and sum(item.size for item in bundles) <= max_files

    def flattened() -> list[Bundle]:
        return [item for group in groups.values() for item in group]

    for repository in sorted(groups, key=lambda name: -len(groups[name])):
        if fits(flattened()):
            break
        groups[repository] = _merge(groups[repository])
    bundles = separate = flattened()
    count = 1
    while not fits(bundles) and count < len(separate):
        count *= 2
        bundles = [*separate[:-count], *_merge(separate[-count:])]
    ranks = {project.ids[0]: rank for rank, project in enumerate(projects)}
    return sorted(bundles, key=lambda item: min(ranks[name] for name in item.ids))


def _merge(bundles: Iterable[Bundle]) -> list[Bundle]:
    """Join neighbors for as long as the result is a valid set."""
    first, *others = bundles
    merged = [first]
    for item in others:
        last = merged[-1]
        files = last.files if item.files <= last.files else last.files | item.files
        both = Bundle(last.ids + item.ids, last.repository, files, last.go_lines | item.go_lines)
        if both.size <= MAX_NEEDS and len(both.go_lines) <= MAX_GO_LINES:
            merged[-1] = both
        else:
            merged.append(item)
    return merged
