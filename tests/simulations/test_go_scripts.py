"""The comparison with Go's script tests keeps the node in each script's way, and misses no difference."""

from __future__ import annotations

from simulations.go_scripts.reasons import explain
from simulations.go_scripts.scripts import Script, parse_results

OUTPUT = """\
=== RUN   TestScript/one
        > ? stderr 'found'
        matched: found
        > [GOOS:plan9] ? stderr 'skipped'
        [condition not met]
=== RUN   TestScript/two
        > ? stderr 'missing'
        > go get x
    script_test.go:1: FAIL: testdata/script/two.txt:2: go get x: exit status 1
--- FAIL: TestScript (0.01s)
    --- PASS: TestScript/one (0.01s)
    --- FAIL: TestScript/two (0.01s)
"""


def test_proxies_that_a_script_chooses_become_the_upstream():
    files = "-- file --\nstderr $GOPROXY\n"
    script = Script.parse("one", f"[unix] env GOPROXY=$GOPROXY/404\n{files}")
    text = script.through_node("PROXY", "NODE", "SWITCH")
    assert script.changes_proxies
    assert "[unix] env UPSTREAM=$UPSTREAM/404\n" in text
    assert text.endswith(f"SWITCH\n[unix] env GOPROXY=NODE\n{files}")


def test_messages_failures_and_changed_verdicts_are_differences():
    results = parse_results(OUTPUT)
    assert results["one"].differences("PASS") == []
    assert results["one"].differences("SKIP") == ["the verdict is PASS"]
    assert results["two"].differences("PASS") == ["stderr 'missing'", "go get x: exit status 1"]


def test_a_reason_covers_only_its_own_difference():
    assert explain("mod_proxy_list", "strict", "stderr '410 Gone'")
    assert not explain("mod_proxy_list", "default", "stderr '410 Gone'")
    assert not explain("mod_proxy_list", "strict", "go get x: exit status 1")
