"""People see one row for each repository, and that row hides no trouble."""

from __future__ import annotations

import os
import random

from p2pmods.base.util.repositories import describe, repository_rows
from p2pmods.cli.report.projects import project_lines

FAULTS = {
    "unknown": {"missing": 1, "problem": "go.sum is malformed"},
    "refused": {"missing": 1, "refused": 1, "refusal": "it is denied"},
    "missing": {"missing": 2},
    "ready": {},
}


def entry(repository, path, state="ready", copies=None):
    counts = copies and {"online": copies, "total": copies, "partial": False, "single": 0}
    place = {"directory": os.path.normpath(f"{repository}/{path}"), "repository": repository, "path": path}
    return {**place, "at": 0, "modules": 1, "missing": 0, "exists": True, "copies": counts, **FAULTS[state]}


def lines_for(projects):
    return project_lines({"projects": projects}, is_running=True)


def test_a_row_is_never_better_than_one_of_its_projects():
    rng = random.Random(1)
    for _ in range(200):
        states = {f"/{name}": rng.choices(list(FAULTS), (1, 1, 1, 6), k=rng.randint(1, 3)) for name in "abc"}
        projects = [
            entry(name, f"m{index}", state, rng.choice([None, 2, 3]))
            for name, some in states.items()
            for index, state in enumerate(some)
        ]
        rng.shuffle(projects)
        rows = repository_rows(projects, [])
        assert sorted(row["directory"] for row in rows) == list(states)
        for row, line in zip(rows, lines_for(projects)[1:], strict=False):
            own = [item for item in projects if item["repository"] == row["directory"]]
            assert row["state"] == min(states[row["directory"]], key=list(FAULTS).index)
            assert ("ready" in line) == (row["state"] == "ready")
            assert all(item["path"] in line for item in own if item["missing"])
            assert row["get"] == [item["directory"] for item in own if item["missing"] == 2]
            totals = [item["copies"]["total"] if item["copies"] else not item["missing"] for item in own]
            assert row["copies"] is None or row["copies"]["total"] == min(totals)


def test_long_lists_are_cut():
    projects = [entry("/shop", f"m{index}", "missing") for index in range(500)]
    assert describe(projects) == ["/shop (m0, m1, m2 and 497 more)"]
    assert len("".join(lines_for(projects))) < 400


def test_a_resting_module_is_named_and_not_counted_as_ready():
    report = {"projects": [entry("/shop", "api")], "resting": [entry("/shop", "tools")]}
    assert "ready in api; resting in tools" in project_lines(report, is_running=True)[1]


def test_each_project_of_an_older_node_is_a_row():
    projects = [{"directory": name, "at": 0, "modules": 1, "missing": 0, "copies": None} for name in ("/a", "/a/b")]
    assert [line.split()[:2] for line in lines_for(projects)[1:]] == [["/a", "ready"], ["/a/b", "ready"]]


def test_a_hostile_directory_name_reaches_neither_the_terminal_nor_a_command():
    for name in ("evil\x1b[2J", "evil`id`"):
        _, row, hint = lines_for([entry("/shop", name, "missing")])
        assert row.isprintable()
        assert "evil" not in hint
