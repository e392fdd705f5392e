"""A path is private if the settings, Go's settings or a command's environment say so, even after the command
exits.
"""

from __future__ import annotations

import json
import random
from dataclasses import replace
from unittest.mock import Mock

import pytest

from p2pmods.base.concurrency.request_context import current_context
from p2pmods.base.errors import StoreError, UsageError
from p2pmods.config import load_config
from p2pmods.config.privacy.privacy import MAX_REMEMBERED_LISTS, Privacy
from p2pmods.config.privacy.team_paths import SharedPaths
from p2pmods.config.settings.load import load_private
from p2pmods.config.state.joined_swarms import PrivateSwarm
from p2pmods.config.state.setup_record import SetupRecord, write_setup_record
from p2pmods.config.values.private_lists import PrivateLists, command_lists, lists_from_go_env
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.goproxy import parse_goproxy
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.proxy.fetch.request import FetchRequest
from tests.clocks import ManualClock

PATH = "git.corp.example/team/secret"
CORP = PrivateLists(*[Patterns("git.corp.example")] * 3)


@pytest.fixture
def environ(tmp_path):
    return {"GOENV": str(tmp_path / "env"), "PATH": "", "P2PMODS_DATA": str(tmp_path)}


def make_privacy(environ, *, sessions=tuple, is_verified=lambda _path: False, **flags):
    go = GoSettings(environ, monotonic=ManualClock(100.0, step=0.001))
    return Privacy(load_config(flags, environ, lambda: None), go, sessions, is_verified=is_verified)


def visible_to(privacy, path=PATH):
    """Return the parties that `path` may be sent to."""
    questions = {"peers": privacy.may_tell_peers, "proxy": privacy.may_ask_proxy, "database": privacy.may_ask_sumdb}
    return {party for party, may_learn in questions.items() if may_learn(path)}


EVERYBODY = {"peers", "proxy", "database"}


def test_change_to_go_settings_applies_immediately(environ, tmp_path):
    privacy = make_privacy(environ)
    assert visible_to(privacy) == EVERYBODY
    (tmp_path / "env").write_text("GOPRIVATE=*.corp.example\n")
    assert visible_to(privacy) == set()
    assert visible_to(privacy, "example.com/open") == EVERYBODY


def test_gonoproxy_allows_a_private_path_to_reach_the_proxy(environ, tmp_path):
    privacy = make_privacy(environ)
    (tmp_path / "env").write_text("GOPRIVATE=*.corp.example\nGONOPROXY=none\n")
    assert visible_to(privacy) == {"proxy"}


def test_team_path_may_use_a_corporate_proxy_if_go_settings_allow(environ, tmp_path):
    privacy = make_privacy(environ)
    privacy.shared = SharedPaths(swarms=(PrivateSwarm("office", bytes(32), patterns=Patterns("git.corp.example")),))
    assert visible_to(privacy) == set()
    (tmp_path / "env").write_text("GOPRIVATE=*.corp.example\nGONOPROXY=none\n")
    assert visible_to(privacy) == {"proxy"}


def test_team_path_stays_private_after_leaving_the_team(environ):
    privacy = make_privacy(environ)
    privacy.set_shared(
        SharedPaths(swarms=(PrivateSwarm("office", bytes(32), patterns=Patterns("git.corp.example")),))
    )
    privacy.set_shared(SharedPaths())
    assert visible_to(privacy) == visible_to(make_privacy(environ)) == set()
    privacy.record_request(PATH)
    assert visible_to(privacy) == EVERYBODY, "requested while no list matches it"


def test_goprivate_with_spaces_still_protects_its_paths(environ, tmp_path):
    (tmp_path / "env").write_text("GOPRIVATE=a.example, git.corp.example\n")
    privacy = make_privacy(environ)
    assert visible_to(privacy) == set()
    assert "hint: set GOPRIVATE=a.example,git.corp.example" in privacy.to_json()["problems"][0]


def test_private_setting_overrides_go_settings(environ, tmp_path):
    (tmp_path / "env").write_text("GOPRIVATE=git.corp.example\n")
    assert visible_to(make_privacy(environ, private="")) == EVERYBODY
    assert visible_to(make_privacy(environ, private="git.corp.example")) == set()


def test_path_private_in_a_shell_stays_private_after_the_command_exits(environ):
    running = [CORP]
    privacy = make_privacy(environ, sessions=lambda: running, private="other.example")
    privacy.remember([CORP])
    privacy.record_request(PATH)  # The path is still private to a running command, whoever requests it.
    assert visible_to(privacy) == set()
    running.clear()
    assert visible_to(privacy) == set()
    assert visible_to(make_privacy(environ)) == set(), "must survive a restart"


def test_request_makes_a_path_public_once_no_running_command_hides_it(environ):
    privacy = make_privacy(environ)
    privacy.remember([PrivateLists(*[Patterns("*")] * 3)])
    privacy.record_request("example.com/open")
    assert visible_to(privacy, "example.com/open") == EVERYBODY
    assert visible_to(privacy) == set()
    privacy.remember([CORP])
    privacy.record_request(PATH)
    privacy.remember([CORP])
    assert visible_to(privacy) == set(), "a later command makes it private again"


@pytest.mark.parametrize("seed", range(20))
def test_a_client_with_unknown_patterns_gets_every_pattern_that_was_ever_seen(environ, seed):
    rng, privacy = random.Random(seed), make_privacy(environ)
    owners = ["a.example", "b.example", "github.com/corp"]
    paths = [f"{owner}/{name}" for owner in (*owners, "github.com/open") for name in "xy"]
    secret = set()  # private in some shell, and not requested since by a command that is known to lack that pattern
    ever_secret = set()
    for _ in range(40):
        step, path = rng.choice(["shell", "known", "unknown", "unknown", "restart"]), rng.choice(paths)
        if step == "shell":
            patterns = rng.sample([*owners, "*", "github.com"], rng.randint(1, 2))
            privacy.remember([lists_from_go_env({"GOPRIVATE": ",".join(patterns)})])
            named = {path for path in paths if path.rpartition("/")[0] in patterns}
            ever_secret |= named
            secret |= ever_secret if {"*"} & set(patterns) else named
            secret |= {path for path in ever_secret if path.partition("/")[0] in patterns}
        elif step == "restart":
            privacy, secret = make_privacy(environ), set(ever_secret)
        else:
            privacy.record_request(path, step == "known")
            secret -= {path} if step == "known" else set()
            assert visible_to(privacy, path) == (set() if path in secret else EVERYBODY)


def test_corporate_proxy_still_receives_its_private_paths(environ):
    environ["P2PMODS_NO_PROXY"] = ""
    privacy = make_privacy(environ, private="git.corp.example")
    privacy.remember([PrivateLists(*[Patterns("git.corp.example,more.example")] * 3)])
    assert visible_to(privacy) == {"proxy"}
    assert visible_to(privacy, "more.example/x") == set(), "the settings do not cover this path"


@pytest.mark.parametrize("text", ["", "{}x", '[{"private": 1}]', "[7]", '{"private": "x"}'])
def test_everything_is_private_if_the_saved_lists_are_corrupt(environ, tmp_path, text):
    (tmp_path / "private.json").write_text(text)
    assert visible_to(make_privacy(environ)) == set()


def test_too_many_saved_lists_make_everything_private(environ, tmp_path):
    privacy = make_privacy(environ)
    privacy.remember([PrivateLists(Patterns(f"h{i}.example")) for i in range(MAX_REMEMBERED_LISTS + 1)])
    assert visible_to(privacy) == set()
    assert len(json.loads((tmp_path / "private.json").read_text())) == 1


def test_command_reports_patterns_from_its_settings_and_environment(environ, tmp_path):
    def patterns(**flags):
        return [str(lists.private) for lists in load_private(flags, environ)]

    assert patterns() == []
    environ["GONOPROXY"] = "none"
    assert patterns() == []
    del environ["GONOPROXY"]
    (tmp_path / "env").write_text("GOPRIVATE=file.example\n")
    assert patterns() == ["file.example"]
    environ["GOPRIVATE"] = "shell.example"
    assert patterns() == ["shell.example"]
    assert patterns(private="https://flag.example") == ["flag.example", "shell.example"]
    with pytest.raises(UsageError, match=r"corp.example or \*\.corp"):
        patterns(private="corp")


@pytest.mark.parametrize("seed", range(5))
def test_a_request_is_forwarded_as_go_would_send_it_whatever_other_commands_have_set(environ, seed):
    rng = random.Random(seed)
    running = []
    privacy = make_privacy(environ, sessions=lambda: running)
    for _ in range(60):
        values = ["", "", "none", "*", "git.corp.example", "other.example"]
        settings = {name: rng.choice(values) for name in ("GOPRIVATE", "GONOPROXY", "GONOSUMDB")}
        listing = {name for name, value in settings.items() if (value or settings["GOPRIVATE"]) in values[3:5]}
        own = lists_from_go_env(settings)
        running[:] = [*rng.sample(running, rng.randint(0, len(running))), own]
        privacy.remember([own])
        privacy.record_request(PATH)
        unrequested = visible_to(privacy, f"{PATH}2")
        with privacy.serving(PATH, [own]):
            assert privacy.may_ask_proxy(PATH) == ("GONOPROXY" not in listing)
            assert privacy.may_forward_lookup(PATH) == ("GONOSUMDB" not in listing)
            assert privacy.counts_as_public(PATH) == (not listing)
            if listing or any("corp" in lists.private.text for lists in running):
                assert not privacy.may_tell_peers(PATH)
            if "GONOSUMDB" in listing or any("corp" in lists.no_sumdb.text for lists in running):
                assert not privacy.may_ask_sumdb(PATH)
            assert visible_to(privacy, f"{PATH}2") == unrequested


def test_a_command_cannot_lift_the_patterns_of_the_node_or_a_team(environ):
    member = make_privacy(environ)
    member.shared = SharedPaths(swarms=(PrivateSwarm("office", bytes(32), patterns=CORP.private),))
    for privacy in (member, make_privacy(environ, private="git.corp.example")):
        with privacy.serving(PATH, []):
            assert visible_to(privacy) == set()
            assert not privacy.may_forward_lookup(PATH)


def test_commands_share_a_download_only_if_it_may_use_the_same_sources(environ):
    privacy = make_privacy(environ, sessions=lambda: [CORP])
    privacy.remember([CORP])

    def key(path, lists):
        with privacy.serving(path, lists):
            return current_context().sharing_key(path)

    assert key(PATH, []) != key(PATH, [CORP]) == key(PATH, None)
    assert key("example.com/open", []) == key("example.com/open", [CORP]) == key("example.com/open", None)


def test_a_toolchain_is_looked_up_despite_gonosumdb(environ):
    privacy = make_privacy(environ | {"GONOSUMDB": "*"})
    assert privacy.may_ask_sumdb("golang.org/toolchain")
    assert privacy.may_forward_lookup("golang.org/toolchain")


@pytest.mark.parametrize("settings", [{"GONOSUMDB": "*,git.corp.example"}, {"GOPRIVATE": "*", "GONOSUMDB": "none"}])
def test_a_checksum_record_does_not_reveal_a_path_that_a_command_named_or_looked_up(environ, settings):
    privacy = make_privacy(environ, is_verified=lambda _path: True)
    privacy.remember([lists_from_go_env(settings)])
    assert not privacy.may_tell_peers(PATH)


def test_a_broad_pattern_hides_a_path_until_the_index_shows_that_it_is_verified(environ):
    is_verified = Mock(side_effect=[StoreError("the index is unreadable"), False, True])
    privacy = make_privacy(environ, is_verified=is_verified)
    privacy.remember([lists_from_go_env({"GONOSUMDB": "*"})])
    before = privacy.state
    assert [privacy.may_tell_peers(PATH) for _ in range(4)] == [False, False, True, True]
    assert privacy.state != before


def test_a_path_that_was_never_hidden_causes_no_new_scan_of_the_cache(environ):
    privacy = make_privacy(environ, is_verified=lambda _path: True)
    privacy.remember([lists_from_go_env({"GONOSUMDB": "*"})])
    before = privacy.state
    assert (visible_to(privacy), privacy.state) == (EVERYBODY, before)


def test_ordinary_patterns_cause_no_query_of_the_index(environ):
    privacy = make_privacy(environ, is_verified=pytest.fail)
    privacy.remember([lists_from_go_env({"GOPRIVATE": "git.corp.example,*.corp.example"})])
    assert (visible_to(privacy), visible_to(privacy, "example.com/open")) == (set(), EVERYBODY)


@pytest.mark.parametrize("seed", range(5))
def test_background_work_sends_a_path_only_where_go_would_send_it_in_that_project(environ, seed):
    rng, running, requests = random.Random(seed), [], []
    privacy = make_privacy(environ, sessions=lambda: running)
    key = FileKey(ModuleVersion(PATH, "v1.0.0"), FileKind.ZIP)
    values = ["*", "git.corp.example", "none", "other.example", "", "", ""]
    for _ in range(25):
        settings = {name: rng.choice(values) for name in ("GOPRIVATE", "GONOPROXY", "GONOSUMDB")}
        listing = {name for name, value in settings.items() if (value or settings["GOPRIVATE"]) in values[:2]}
        forbids = {"peers": listing, "proxy": "GONOPROXY" in listing, "database": "GONOSUMDB" in listing}
        running[:] = own = [lists_from_go_env(settings)]
        privacy.remember(own)
        privacy.record_request(PATH)
        running.clear()
        request = FetchRequest(key, privacy=privacy.for_project(own, PATH))
        requests.append((request, own, set(filter(forbids.get, forbids))))
        otherwise = visible_to(privacy)
        for earlier, lists, forbidden in requests:
            with earlier.applied():
                assert visible_to(privacy) == otherwise - forbidden
                assert not (forbidden and privacy.counts_as_public(PATH)), "the bucket would see it"
            assert privacy.for_project(lists, PATH).is_allowed == otherwise.isdisjoint(forbidden)


def test_a_projects_explicit_patterns_hide_a_path_even_from_the_team(environ):
    privacy = make_privacy(environ)
    privacy.set_shared(SharedPaths(swarms=(PrivateSwarm("office", bytes(32), patterns=CORP.private),)))
    assert privacy.for_project([CORP], PATH).is_allowed
    assert not privacy.for_project([replace(CORP, is_explicit=True)], PATH).is_allowed


@pytest.mark.parametrize(
    ("extended", "upstream"),
    [
        ("a.example,{}", "own.example"),
        ("{},a.example", "own.example,a.example"),
        ("a.example|{}|b.example,direct", "own.example|b.example,direct"),
        ("{}|own.example,a.example", "own.example,a.example"),
    ],
)
def test_an_extended_goproxy_keeps_the_upstream_of_a_strict_setup(environ, tmp_path, extended, upstream):
    node, token = "http://127.0.0.1:9", "a" * 32
    record = SetupRecord(node, f"{node}/{token}", "own.example", "own.example", token)
    write_setup_record(tmp_path, record)
    saved = "GOPRIVATE=git.corp.example\nGONOPROXY=p2pmods\nGOPROXY="
    (tmp_path / "env").write_text(saved + record.written)
    running = make_privacy(environ)
    goproxy = extended.format(record.written)
    with running.serving("mine.example", [lists_from_go_env({"GONOSUMDB": "mine.example", "GOPROXY": goproxy})]):
        assert running.may_ask_proxy("mine.example")
    (tmp_path / "env").write_text(saved + goproxy)
    for privacy in (running, make_privacy(environ)):
        assert visible_to(privacy) == set()
        assert privacy.upstream() == parse_goproxy(upstream)


def test_an_extended_gonoproxy_still_keeps_private_paths_from_proxies():
    lists = lists_from_go_env({"GOPRIVATE": "mine.example", "GONOPROXY": "p2pmods,extra.example"})
    paths = ("mine.example/a", "extra.example/a", "public.example/a")
    assert [lists.no_proxy.matches(path) for path in paths] == [True, True, False]


def test_gosumdb_off_makes_nothing_private_and_spares_known_modules(environ):
    off = command_lists({"GOSUMDB": "off"})
    privacy = make_privacy(environ, sessions=lambda: off, is_verified="example.com/open".__eq__)
    privacy.remember(off)
    for path, parties in ((PATH, {"proxy"}), ("example.com/open", EVERYBODY), ("golang.org/toolchain", EVERYBODY)):
        for lists in (off, None):
            with privacy.serving(path, lists):
                assert visible_to(privacy, path) == parties
                assert privacy.counts_as_public(path)
                assert not privacy.private.matches(path)
                assert not privacy.private_for_client(off).matches(path)
        assert privacy.for_project(off, path).is_allowed == (parties == EVERYBODY)
        assert visible_to(privacy, path) == EVERYBODY


@pytest.mark.parametrize("text", ["{", "{}", "[1]", '["../x"]'])
def test_without_the_saved_unchecked_paths_only_what_go_looks_up_is_verified(environ, tmp_path, text):
    (tmp_path / "unchecked.json").write_text(text)
    privacy = make_privacy(environ)
    assert "unchecked.json is damaged" in privacy.to_json()["problems"][0]
    with privacy.serving("example.com/open", []):
        privacy.record_lookup("example.com/open")
    assert (visible_to(privacy), visible_to(privacy, "example.com/open")) == ({"proxy"}, EVERYBODY)
