"""Tells `run` and `status` which versions are refused, so that they can find those that `go` does not request."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.base.reports.refusals import RefusalsReport
    from p2pmods.builds.projects.registry import Projects
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.go.gomod.patterns import Patterns
    from p2pmods.store.store import Store


def refusals_report(
    store: Store, modules: Iterable[ModuleVersion], patterns: Patterns, known: Projects | None
) -> RefusalsReport:
    """Return the response to `POST refusals`, with the `known` projects that use a refused version. Blocks."""
    saved = store.all_marks()
    projects = known.all() if known is not None and (saved or store.rules) else []
    return {
        "refused": [
            {"module": mark.module.path, "version": mark.module.version, "reason": str(mark), "advice": mark.advice}
            for mark in filter(None, map(store.refusal, modules))
        ],
        "covers": store.rules.may_deny_under(patterns) or any(patterns.matches(mark.module.path) for mark in saved),
        "projects": [
            project.directory
            for project in projects
            if any(
                need.is_zip and store.policy.covers(need.path) and store.refusal(need.key) for need in project.build
            )
        ],
    }
