"""A corpus of zips with one defect or oddity each, and the strict reader's expected result for each.

A case is a zip with either the reason why it is rejected or the files that it contains. All are of the same module.
Go's verdicts are in gozip/verdicts.json. Start with `case.py`.
"""

from __future__ import annotations

from functools import cache

from tests.go.gomod.zipcorpus.accepted import accepted, accepted_headers, written_by_tools
from tests.go.gomod.zipcorpus.case import MODULE, ZipCase
from tests.go.gomod.zipcorpus.contents import contents, local_headers
from tests.go.gomod.zipcorpus.large import LARGE
from tests.go.gomod.zipcorpus.names import names
from tests.go.gomod.zipcorpus.structure import directories, endings

__all__ = ["LARGE", "MODULE", "ZipCase", "corpus"]


@cache
def corpus() -> dict[str, ZipCase]:
    """Return all cases by name, except those in LARGE."""
    groups = (
        written_by_tools,
        accepted,
        accepted_headers,
        endings,
        directories,
        local_headers,
        contents,
        names,
    )
    made = [case for group in groups for case in group()]
    by_name = {case.name: case for case in made}
    assert len(by_name) == len(made), "two cases of one name"
    return by_name
