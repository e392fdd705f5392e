"""Finds the go.mod files whose checksum records are not worth requesting on a node without peers.

One dependency from before Go 1.17 can add thousands of go.mod files to a go.sum, and each record costs about two
requests. The `go` command checks those files against go.sum, so only peers need the records. Those of a smaller graph
are still requested. During an outage, they let another project add one of its modules, and let the node serve the
project to peers that it meets only then.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from p2pmods.builds.projects.known.registry import Projects
    from p2pmods.protocol.replication.needs import Need

MAX_SMALL_GRAPH: Final = 300  # versions that have a go.mod but no zip; most projects have fewer than 100
MAX_VERIFIED_GRAPH: Final = 1000  # such versions whose records a lone node still requests; Caddy has up to 400


class LargeGraphs:
    """The go.mod files that `projects` need only to load a large module graph."""

    def __init__(self, projects: Projects) -> None:
        self._projects = projects
        self._version: int | None = None
        self._names: frozenset[str] = frozenset()

    def names(self) -> frozenset[str]:
        """Return the files as PATH@VERSION.mod. Blocks."""
        if self._version != (version := self._projects.version):
            projects = self._projects.known()
            lists = {id(needs): needs for item in projects for needs in (item.listed, item.fetched, item.rest)}
            self._names = _only_in_large(lists.values())
            self._version = version
        return self._names


def is_large(needs: Sequence[Need]) -> bool:
    """Return whether the files of one go.sum make a large module graph."""
    return _count_without_zip(needs) > MAX_SMALL_GRAPH


def _count_without_zip(needs: Sequence[Need]) -> int:
    mods = {need.name for need in needs if not need.is_zip}
    return len(mods - _mods_of_zips(needs))


def _mods_of_zips(needs: Sequence[Need]) -> set[str]:
    return {f"{need.name.removesuffix('.zip')}.mod" for need in needs if need.is_zip}


def _only_in_large(lists: Iterable[Sequence[Need]]) -> frozenset[str]:
    large = set[str]()
    others = set[str]()
    for needs in lists:
        mods = {need.name for need in needs if not need.is_zip}
        others |= _mods_of_zips(needs)
        if _count_without_zip(needs) > MAX_VERIFIED_GRAPH:
            large |= mods
        else:
            others |= mods
    return frozenset(large - others)
