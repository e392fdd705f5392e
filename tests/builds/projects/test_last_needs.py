"""Each row of the table that decides whether a project protects a file."""

from __future__ import annotations

from itertools import product

import pytest

from p2pmods.builds.projects.retention.last_needs import FileFacts, ProjectState, Verdict, decide

READ, PARTLY_READ, JUST_SILENT, SILENT, ENDED = ProjectState
FLAGS = "is_listed", "is_cached", "is_published", "is_announced", "is_dropped", "is_taken_back"
ROWS = [
    (1, ENDED, "is_listed is_cached is_announced", False, Verdict.PROJECT_ENDED),
    (2, SILENT, "is_taken_back is_cached", False, Verdict.TAKEN_BACK),
    (2, SILENT, "is_taken_back is_dropped", False, Verdict.TAKEN_BACK),
    (3, SILENT, "is_dropped is_cached", False, Verdict.DROPPED),
    (3, READ, "is_dropped is_listed", False, Verdict.DROPPED),
    (4, READ, "is_listed", True, Verdict.LISTED),
    (4, PARTLY_READ, "is_listed", True, Verdict.LISTED),
    (5, PARTLY_READ, "", True, Verdict.MAYBE_LISTED),
    (6, READ, "is_published is_cached", True, Verdict.LOST_BY_PUBLISHER),
    (7, READ, "is_published", False, Verdict.NO_LONGER_LISTED),
    (7, READ, "is_cached is_announced", False, Verdict.NO_LONGER_LISTED),
    (8, JUST_SILENT, "", False, Verdict.NOTHING_TO_LOSE),
    (8, JUST_SILENT, "is_published", False, Verdict.NOTHING_TO_LOSE),
    (9, JUST_SILENT, "is_cached", True, Verdict.LAST_KNOWN_NEED),
    (9, JUST_SILENT, "is_announced", True, Verdict.LAST_KNOWN_NEED),
    (9, SILENT, "", True, Verdict.LAST_KNOWN_NEED),
]


@pytest.mark.parametrize(("row", "project", "flags", "is_protected", "expected"), ROWS)
def test_row(row, project, flags, is_protected, expected):
    verdict = decide(FileFacts(project=project, **dict.fromkeys(flags.split(), True)))
    assert (verdict, verdict.is_protected) == (expected, is_protected)
    [line] = (line for line in decide.__doc__.splitlines() if line.strip().startswith(f"| {row} "))
    documented = [cell.strip() for cell in line.split("|")[-3:-1]]
    assert documented == ["protect" if is_protected else "release", verdict.name]


def test_silence_alone_never_releases_a_cached_file():
    for project, *values in product([PARTLY_READ, JUST_SILENT, SILENT], *[[False, True]] * len(FLAGS)):
        file = FileFacts(project=project, **dict(zip(FLAGS, values, strict=True)))
        if file.is_cached and not file.is_dropped and not file.is_taken_back:
            assert decide(file).is_protected, file
