"""The report of `p2pmods run` lists as missing what `go` needed, but not the prefixes that it merely probed."""

from __future__ import annotations

from dataclasses import replace

import pytest

from p2pmods.base.errors import FailureVerdict
from p2pmods.builds.sessions import session_stats
from p2pmods.builds.sessions.session_stats import SessionStats
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.proxy.ingest.fetch_result import FetchFailed, FetchResult
from p2pmods.store.trust.evidence import SourceKind
from tests.privacy import FixedPrivacy

SUB = ModuleVersion("go.example/x/text/sub", "v1.0.0")


def served(module: ModuleVersion, kind: FileKind) -> FetchResult:
    return FetchResult(FileKey(module, kind), SourceKind.STORE, 1, "00", None, True, True, b"x", None)


def session(
    missing: list[str],
    *,
    listings: tuple[str, ...] = (),
    files: tuple[FileKind, ...] = (),
    verdict: FailureVerdict = FailureVerdict.NOT_FOUND,
) -> SessionStats:
    stats = SessionStats()
    for name in missing:
        stats.record_failure(FetchFailed(name, verdict, []))
    for kind in files:
        stats.record(served(SUB, kind), pinned=False)
    for name in listings:
        stats.record_listing(name)
    return stats


def missing(stats: SessionStats) -> list[str]:
    return [item["name"] for item in stats.report(FixedPrivacy())["missing"]]


@pytest.mark.parametrize("ending", ["@v1.0.0.info", "/@v/list", "@latest", "@main"])
def test_only_the_longest_probed_prefix_is_missing(ending: str) -> None:
    names = [f"{path}{ending}" for path in ("go.example", "go.example/x/text", "go.example/x")]
    assert missing(session(names)) == [f"go.example/x/text{ending}"]
    assert set(missing(session([*names, "go.example/x@v2.0.0.info"]))) == {names[1], "go.example/x@v2.0.0.info"}


def test_prefixes_of_a_found_module_are_not_missing() -> None:
    infos = ["go.example@v1.0.0.info", "go.example/x@v1.0.0.info"]
    assert missing(session(infos, files=(FileKind.INFO,))) == []
    assert missing(session(infos, files=(FileKind.MOD,))) == infos[1:]
    lists = ["go.example/@v/list", "go.example/x/@v/list"]
    assert missing(session(lists, listings=("go.example/x/text/@v/list",))) == []
    assert missing(session(lists, listings=("go.example/x/text@latest", "go.example/xy/@v/list"))) == lists[1:]


def test_the_packages_of_a_module_that_was_found_are_not_missing_modules() -> None:
    names = ["go.example/x/text/sub/package@v1.0.0.info", "go.example/x/text/subway@v1.0.0.info"]
    assert missing(session(names, files=(FileKind.INFO,))) == names[1:]
    assert missing(session(["go.example/x/text/@v/list"], listings=("go.example/x/@v/list",))) == []


def test_parent_modules_files_are_missing_even_if_a_nested_module_was_found() -> None:
    above = ModuleVersion("go.example/x/text", "v1.0.0")
    names = [f"{above}.{kind}" for kind in ("mod", "zip")]
    assert missing(session(names, files=tuple(FileKind))) == names


def test_unavailable_longer_path_stays_missing() -> None:
    lists = [f"cloud.example/go/{name}@v/list" for name in ("", "storage/")]
    found = ("cloud.example/go/@v/list",)
    assert missing(session(lists[1:], listings=found)) == []
    assert missing(session(lists[1:], listings=found, verdict=FailureVerdict.UNAVAILABLE)) == lists[1:]


def test_unavailable_prefixes_of_a_found_or_known_module_are_not_missing() -> None:
    lists = ["go.example/@v/list", "go.example/x/@v/list"]
    found = ("go.example/x/text/@v/list",)
    assert missing(session(lists, listings=found, verdict=FailureVerdict.UNAVAILABLE)) == []
    stats = session(lists, verdict=FailureVerdict.UNAVAILABLE)
    assert missing(stats) == lists[1:]
    hint = "the latest version, v1.1.0, is not cached"
    stats.record_failure(FetchFailed(found[0], FailureVerdict.UNAVAILABLE, [], hint))
    assert missing(stats) == [found[0]]


def test_failed_lookup_is_never_treated_as_a_prefix_probe() -> None:
    names = [f"sumdb lookup/go.example/{path}@v1.0.0" for path in ("x", "x/text")]
    assert missing(session(names)) == names


def test_a_list_that_was_answered_later_is_not_missing() -> None:
    assert missing(session(["go.example/x/@v/list"], listings=("go.example/x/@v/list",))) == []


def test_the_lists_that_a_session_remembers_are_bounded() -> None:
    lists = (*(f"other.example/a{n}/@v/list" for n in range(session_stats.MAX_LISTINGS)), "go.example/x/text/@v/list")
    assert missing(session(["go.example/x/@v/list"], listings=lists)) == ["go.example/x/@v/list"]


@pytest.mark.parametrize("verdict", [FailureVerdict.NOT_FOUND, FailureVerdict.UNAVAILABLE])
def test_prefixes_of_a_target_that_go_already_has_are_not_missing(verdict: FailureVerdict) -> None:
    run = SessionStats()
    command = SessionStats(parent=run)
    command.record_failure(FetchFailed("go.example/x@v1.0.0.info", verdict, []))
    assert missing(run) == ["go.example/x@v1.0.0.info"]
    command.record_targets(["go.example/x/text/...@v1.0.0"])
    assert missing(command) == missing(run) == []


def test_only_requested_zips_count_as_downloads() -> None:
    bare, prefetched, probed = (ModuleVersion(f"go.example/{name}", "v1.0.0") for name in "abc")
    stats = SessionStats()
    for kind in FileKind:
        stats.record(replace(served(SUB, kind), source=SourceKind.PEER, provider=f"sender of {kind}"), pinned=False)
    stats.record(served(bare, FileKind.MOD), pinned=False)
    stats.record(served(probed, FileKind.INFO), pinned=False)
    stats.record_prefetch(served(prefetched, FileKind.ZIP))
    report = stats.report(FixedPrivacy())
    assert report["modules"] == 3
    assert report["zips"] == {"count": 1, "sources": {"peer": 1}, "peers": 1, "private": 0, "unproven": 0}
    assert report["go_mods"] == {"count": 1, "sources": {"store": 1}, "peers": 0, "private": 0, "unproven": 0}
    assert stats.summary(FixedPrivacy())["zips"] == {"count": 1, "sources": {"peer": 1}, "peers": 1, "private": 0}
    assert stats.progress()["zip_count"] == 1
