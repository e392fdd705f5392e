"""Tells `run` and `status` which versions are refused, so that they can find those that `go` does not request."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.builds.projects.reports import place_of
from p2pmods.go.gomod.semver import sort_key
from p2pmods.protocol.replication.needs import Need

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.base.reports.refusals import RefusalsReport, RefusedVersion
    from p2pmods.builds.projects.known.registry import KnownProject, Projects
    from p2pmods.config.policy.marks import Mark
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.go.gomod.patterns import Patterns
    from p2pmods.store.store import Store


def refusals_report(
    store: Store, modules: Iterable[ModuleVersion], patterns: Patterns, known: Projects | None
) -> RefusalsReport:
    """Return the response to `POST refusals`, with the `known` projects that use a refused version. Blocks."""
    saved = store.all_marks()
    projects = known.all() if known is not None and (saved or store.rules) else []
    needs = set[Need]().union(*(project.build for project in projects))
    covered = [need for need in needs if need.is_zip and store.policy.covers(need.path)]
    marks = {need: mark for need in covered if (mark := store.refusal(need.key))}
    missing = () if known is None else known.missing
    users = [project for project in projects if not marks.keys().isdisjoint(project.build)]
    return {
        "refused": [_describe(mark) for mark in map(store.refusal, modules) if mark],
        "covers": store.rules.may_deny_under(patterns) or any(patterns.matches(mark.module.path) for mark in saved),
        "projects": [project.directory for project in users],
        "in_use": [
            {**_describe(marks[need]), "project": project.directory, "place": place_of(project)}
            for project in users
            for need in project.build
            if need in marks and project.directory not in missing and _may_be_selected(marks[need].module, project)
        ],
    }


def _describe(mark: Mark) -> RefusedVersion:
    return {"module": mark.module.path, "version": mark.module.version, "reason": str(mark), "advice": mark.advice}


def _may_be_selected(module: ModuleVersion, project: KnownProject) -> bool:
    """A build selects only the highest version of a module, but builds of other files may select others."""
    prefix = f"{module.path}@"
    versions = [need.key.module.version for need in project.build if need.name.startswith(prefix) and need.is_zip]
    return len(set(map(str, project.modes))) > 1 or max(versions, key=sort_key) == module.version
