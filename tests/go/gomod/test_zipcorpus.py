"""Compares the strict zip reader with Go on the corpus in `zipcorpus`."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
from functools import cache
from pathlib import Path
from typing import TypedDict

import pytest

from p2pmods.base.errors import ZipRefused
from p2pmods.go.gomod.zipcheck import ZipSummary, check_module_zip
from tests.go.gomod.zipcorpus import LARGE, MODULE, ZipCase, corpus

GOZIP = Path(__file__).parent / "gozip"


class Verdict(TypedDict):
    h1: str
    hashError: str
    tree: str
    treeError: str


@cache
def verdicts() -> dict[str, Verdict]:
    loaded: dict[str, Verdict] = json.loads((GOZIP / "verdicts.json").read_text("utf-8"))
    return loaded


def check(data: bytes) -> ZipSummary:
    return check_module_zip(MODULE, len(data), lambda offset, length: data[offset : offset + length])


def tree_of(case: ZipCase) -> str:
    """Return the hash of the tree that the case should contain, as gozip computes it."""
    lines = sorted(b"%b  %b\n" % (hashlib.sha256(data).hexdigest().encode(), name) for name, data in case.files)
    return hashlib.sha256(b"".join(lines)).hexdigest()


def compare_with_go(case: ZipCase) -> None:
    go = verdicts()[case.name]
    if case.reason:
        with pytest.raises(ZipRefused, match=case.reason):
            check(case.data)
        return
    summary = check(case.data)
    assert summary.h1 == go["h1"]
    assert tree_of(case) == go["tree"]
    assert summary.sha256 == hashlib.sha256(case.data).hexdigest()
    assert summary.unpacked == sum(len(data) for _, data in case.files)


@pytest.mark.slow
def test_accepted_zips_match_go_and_invalid_ones_are_rejected() -> None:
    failures = {}
    for name, case in corpus().items():
        try:
            compare_with_go(case)
        except (AssertionError, ZipRefused, pytest.fail.Exception) as error:
            failures[name] = error
    assert failures == {}


@pytest.mark.slow
@pytest.mark.parametrize("name", LARGE)
def test_zips_at_the_limits_match_go(name: str) -> None:
    compare_with_go(LARGE[name](name))


@pytest.mark.slow
def test_every_case_has_a_go_verdict() -> None:
    assert sorted([*corpus(), *LARGE]) == sorted(verdicts())
    assert len(corpus()) >= 40


@pytest.mark.slow
def test_ambiguous_zips_are_rejected_although_go_extracts_them() -> None:
    for name in ("prefix", "comment-with-whole-zip", "local-name-differs", "extra-unicode-path", "crc-zero"):
        assert verdicts()[name]["tree"], name
        assert corpus()[name].reason, name


# Go 1.27 and later reject these, because of their newer Unicode tables. We always do.
FOLDED_BY_NEWER_GO = ("pair-\u00ef_ac_85-\u00ef_ac_86",)  # U+FB05 and U+FB06.


@pytest.mark.go
@pytest.mark.live
def test_verdicts_match_the_current_go(tmp_path: Path) -> None:
    for case in (*corpus().values(), *(build(name) for name, build in LARGE.items())):
        (tmp_path / f"{case.name}.zip").write_bytes(case.data)
    command = ["go", "run", ".", str(tmp_path), MODULE.path, MODULE.version]
    environment = os.environ | {"GOWORK": "off"}
    result = subprocess.run(command, cwd=GOZIP, env=environment, capture_output=True, check=True)
    current, saved = _without_reasons(json.loads(result.stdout)), _without_reasons(verdicts())
    for name in FOLDED_BY_NEWER_GO:
        assert current[name] in (saved[name], (saved[name][0], ""))
        assert corpus()[name].reason, name
        current[name] = saved[name]
    assert current == saved


def _without_reasons(results: dict[str, Verdict]) -> dict[str, tuple[str, str]]:
    """Drop the error messages, whose wording may change. An empty hash already shows a rejection."""
    return {name: (verdict["h1"], verdict["tree"]) for name, verdict in results.items()}
