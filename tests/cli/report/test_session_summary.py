"""The summary and the failure report that `run` and `get` print at the end."""

from __future__ import annotations

import signal
from typing import Any

import pytest

from p2pmods.cli.client.sessions import parse_error_text
from p2pmods.cli.report.failures import MAX_CAUSES, failure_lines, missing_text
from p2pmods.cli.report.session_summary import sources_text, summary, summary_lines

NONE = {"count": 0, "sources": {}, "peers": 0, "private": 0, "unproven": 0}


def report(*, private: int = 0, unproven: int = 0, givers: dict[str, int] | None = None, **modules: int) -> Any:
    """Return a session's report with this many zips from each source, and five bare go.mod files if it has zips."""
    sources = {kind.replace("_", "-"): count for kind, count in modules.items()}
    count, peers = sum(modules.values()), (givers or {}).get("colleagues", 0) + (givers or {}).get("strangers", 0)
    go_mods = 5 * bool(modules)
    return {
        "modules": count + go_mods,
        "bytes": 4_800_000 * bool(modules),
        "zips": {"count": count, "sources": sources, "peers": peers, "private": private, "unproven": unproven},
        "go_mods": NONE | {"count": go_mods, "sources": {"upstream": go_mods}},
        "givers": givers,
        "unproven": 2 * unproven,
        "missing": [],
        "held_back": [],
        "elapsed_s": 2.1,
    }


def givers(colleagues: int = 0, teammates: int = 0, strangers: int = 0) -> dict[str, int]:
    return {"colleagues": colleagues, "teammates": teammates, "strangers": strangers}


def failure(name: str, verdict: str = "not found", **more: Any) -> dict[str, Any]:
    return {"name": name, "verdict": verdict, "reason": verdict, "tried": [["proxy", "404"]], **more}


B = "a.example/b@v1.0.0"


def test_the_summary_has_count_source_size_time_and_verification() -> None:
    assert summary(report(peer=3, givers=givers(1))) == "3 modules from 1 peer (4.8 MB, 2 s), all verified"
    assert summary(report()) == ""


@pytest.mark.parametrize(
    ("found", "text"),
    [
        (report(upstream=6), "6 modules from upstream"),
        (report(store=2, module_cache=1), "3 modules from the local cache"),
        (report(vcs=1), "1 module from version control"),
        (report(peer=3, givers=givers(2, teammates=2)), "3 modules from 2 teammates"),
        (report(peer=3, givers=givers(strangers=2)), "3 modules from 2 remote peers"),
        (report(peer=4, givers=givers(3, 1, 1)), "4 modules from 1 teammate, 2 peers and 1 remote peer"),
        (
            report(peer=2001, store=24, upstream=3, givers=givers(3)),
            "2,028 modules: 2,001 from 3 peers, 24 from the local cache, 3 from upstream",
        ),
        (report(), "no modules"),
    ],
)
def test_summary_names_the_sources(found: Any, text: str) -> None:
    assert sources_text(found) == text


def test_a_peer_that_sent_only_metadata_is_not_counted() -> None:
    found = report(peer=3, givers=givers(2, teammates=2))
    found["zips"]["peers"] = 1
    assert sources_text(found) == "3 modules from 1 teammate"


@pytest.mark.parametrize(
    ("found", "text"),
    [
        (report(vcs=2, private=2), "private (not in the checksum database)"),
        (report(vcs=1, upstream=2, private=1), "2 verified, 1 private (not in the checksum database)"),
        (report(upstream=3, unproven=1), "2 verified, 1 unverified"),
        (report(upstream=2, unproven=2), "unverified"),
        (report(upstream=2) | {"unproven": 1}, "1 go.mod file unverified"),
        (report(upstream=2, unproven=2) | {"unproven": 0}, "all verified"),  # `get` waited for the checksums.
    ],
)
def test_summary_says_what_is_verified(found: Any, text: str) -> None:
    assert summary(found).partition("2 s), ")[2] == text


def test_a_command_that_needed_only_go_mod_files_reports_those() -> None:
    assert summary(report(upstream=1) | {"zips": NONE}).startswith("5 go.mod files from upstream (")


def test_an_older_node_has_no_zip_counts_and_lists_probes() -> None:
    old = report(peer=1) | {"sources": {"peer": {"modules": 6}}, "givers": {"colleagues": 1, "strangers": 0}}
    del old["zips"], old["go_mods"]
    assert summary(old) == "6 module versions from 1 peer (4.8 MB, 2 s), all verified"
    missing = [failure(f"{path}@v1.0.0.info", "temporarily unavailable") for path in ("a.example", "a.example/b")]
    text = "\n".join(summary_lines(old | {"missing": missing}, 1))
    assert B in text
    assert "a.example@" not in text


@pytest.mark.parametrize(
    ("found", "status", "words"),
    [
        (report(upstream=1), 0, ["p2pmods: 1 module from upstream"]),
        (report(), 0, ["no modules downloaded", "--fresh"]),
        (report(), 3, ["command failed", "no download errors"]),
        (report(upstream=1), 2, ["command failed", "downloads succeeded", "1 module from upstream"]),
        (report(store=1) | {"missing": [failure(B)]}, 0, ["1 module from the local cache"]),
        (report(upstream=1) | {"missing": [failure(B)]}, 128 + signal.SIGINT, ["interrupted", "1 module"]),
        (report(), 128 + signal.SIGTERM, ["interrupted", "no modules"]),
    ],
)
def test_summary_reflects_the_exit_status(found: Any, status: int, words: list[str]) -> None:
    (line,) = summary_lines(found, status)
    assert [word for word in words if word not in line] == []


def test_summary_time_excludes_compilation() -> None:
    assert "(4.8 MB, 3 s)" in summary_lines(report(upstream=6) | {"elapsed_s": 100.0, "waited_s": 3.2})[0]


def test_fresh_run_does_not_suggest_fresh() -> None:
    assert "--fresh" not in summary_lines(report(), fresh=True)[0]


def test_summary_names_versions_hidden_by_the_cooldown() -> None:
    names = [f"a.example/{name}@v1.0.0" for name in "bcdefgh"]
    held_back, last = summary_lines(report(upstream=1) | {"held_back": names[:1]})
    assert held_back.endswith(f"cooldown: {B}")
    assert last.endswith("all verified")
    assert summary_lines(report() | {"held_back": names})[0].endswith("a.example/f@v1.0.0 and 2 more")


def test_failure_lists_the_module_each_response_and_a_hint() -> None:
    tried = [["one", "404"], ["two", "refused\x1b[2J"]]
    missing = [failure(f"{B}.{kind}", tried=tried, advice="try\x1b this") for kind in ("info", "mod", "zip")]
    assert summary_lines(report() | {"missing": [*missing, failure(f"sumdb lookup/{B}")]}, 1) == [
        f"p2pmods: cannot download {B}: not found",
        "  one: 404",
        "  two: refused\\x1b[2J",
        "hint: try\\x1b this",
    ]


def test_each_cause_is_explained_once() -> None:
    """`go` is told only that a module failed, so the report is the only place that explains why."""
    same = [failure(f"a.example/{i}@v1.0.0.zip", tried=[["proxy", f"next attempt in {i} s"]]) for i in (4, 5)]
    other = failure(f"{B}.mod", "refused", reason=f"{B}.mod: checksum mismatch", tried=[])
    lines = failure_lines([*same, other])
    assert "a.example/4@v1.0.0" in lines[0]
    assert lines[2:4] == [
        "  same error for a.example/5@v1.0.0",
        f"p2pmods: cannot download {B}/go.mod: checksum mismatch",
    ]
    many = failure_lines([failure(f"a.example/{i}@v1.0.0.zip", reason=f"cause {i}") for i in range(99)])
    assert sum("cannot download" in line for line in many) == MAX_CAUSES
    assert f"{99 - MAX_CAUSES} more" in many[-2]


@pytest.mark.parametrize(
    ("missing", "is_offline", "word"),
    [
        (failure(f"{B}.zip"), False, "module path and version"),
        (failure(f"{B}.zip"), True, "--offline"),
        (failure(f"{B}.zip", "temporarily unavailable"), False, "p2pmods doctor"),
        (failure(f"{B}.zip", "refused"), False, f"p2pmods why {B}"),
        (failure(f"{B}.zip", advice="try this"), False, "hint: try this"),
    ],
)
def test_the_report_ends_with_a_fitting_hint(missing: Any, is_offline: bool, word: str) -> None:
    last = failure_lines([missing], is_offline=is_offline)[-1]
    assert last.startswith("hint: ")
    assert last.count("hint: ") == 1
    assert word in last


def test_the_hint_in_an_error_body_stays_on_its_own_line() -> None:
    reason = parse_error_text(f"p2pmods: {B}: not found\nproxy: 404\nhint: try this\n")
    assert failure_lines([{"name": B, "reason": reason}]) == [
        f"p2pmods: cannot download {B}: not found; proxy: 404",
        "hint: try this",
    ]


def test_the_short_form_names_the_most_relevant_module_and_counts_the_others() -> None:
    missing = [failure("a.example/c/@v/list"), failure(f"{B}.mod"), failure(f"{B}.zip")]
    assert missing_text(missing) == f"cannot download {B}: not found (and 1 more)"
    assert missing_text(missing[:1]) == "cannot download the version list of a.example/c: not found"
