"""What is private is known, whoever says it: the settings, go, or the shell of a command, also after it ended."""

from __future__ import annotations

import json

import pytest

from p2pmods.config import load_config
from p2pmods.config.joined_swarms import OwnSwarm
from p2pmods.config.load import load_private
from p2pmods.config.privacy import MAX_REMEMBERED, Privacy
from p2pmods.config.private_lists import PrivateLists
from p2pmods.config.shared_paths import SharedPaths
from p2pmods.errors import UsageError
from p2pmods.gocmd.settings import GoSettings
from p2pmods.gomod.patterns import Patterns
from tests.gocmd.test_settings import Clock

PATH = "git.corp.example/team/secret"
CORP = PrivateLists(*[Patterns("git.corp.example")] * 3)


@pytest.fixture
def environ(tmp_path):
    return {"GOENV": str(tmp_path / "env"), "PATH": "", "P2PMODS_DATA": str(tmp_path)}


def privacy_of(environ, **flags):
    return Privacy(load_config(flags, environ, lambda: None), GoSettings(environ, monotonic=Clock()))


def told(privacy, path=PATH):
    """Who may hear of the path."""
    lists = {"peers": privacy.is_private, "proxy": privacy.no_proxy.matches, "database": privacy.no_sumdb.matches}
    return {who for who, hides in lists.items() if not hides(path)}


EVERYBODY = {"peers", "proxy", "database"}


def test_what_go_env_says_while_the_node_runs_counts_at_once(environ, tmp_path):
    privacy = privacy_of(environ)
    assert told(privacy) == EVERYBODY
    (tmp_path / "env").write_text("GOPRIVATE=*.corp.example\n")
    assert told(privacy) == set()
    assert told(privacy, "example.com/open") == EVERYBODY


def test_gos_other_lists_say_who_may_hear_of_it(environ, tmp_path):
    privacy = privacy_of(environ)
    (tmp_path / "env").write_text("GOPRIVATE=*.corp.example\nGONOPROXY=none\n")
    assert told(privacy) == {"proxy"}


def test_what_a_swarm_shares_may_come_from_a_companys_proxy_if_go_says_so(environ, tmp_path):
    privacy = privacy_of(environ)
    privacy.shared = SharedPaths(swarms=(OwnSwarm("office", bytes(32), patterns=Patterns("git.corp.example")),))
    assert told(privacy) == set()
    (tmp_path / "env").write_text("GOPRIVATE=*.corp.example\nGONOPROXY=none\n")
    assert told(privacy) == {"proxy"}


def test_what_a_swarm_shared_is_named_to_nobody_after_it_was_left(environ):
    privacy = privacy_of(environ)
    privacy.share(SharedPaths(swarms=(OwnSwarm("office", bytes(32), patterns=Patterns("git.corp.example")),)))
    privacy.share(SharedPaths())
    assert told(privacy) == told(privacy_of(environ)) == set()
    privacy.note_asked(PATH)
    assert told(privacy) == EVERYBODY, "a command asked for it, and nothing calls it private"


def test_a_list_with_spaces_in_gos_settings_protects_what_it_means(environ, tmp_path):
    (tmp_path / "env").write_text("GOPRIVATE=a.example, git.corp.example\n")
    privacy = privacy_of(environ)
    assert told(privacy) == set()
    assert "hint: set GOPRIVATE=a.example,git.corp.example" in privacy.to_json()["problems"][0]


def test_a_private_setting_takes_the_place_of_what_go_says(environ, tmp_path):
    (tmp_path / "env").write_text("GOPRIVATE=git.corp.example\n")
    assert told(privacy_of(environ, private="")) == EVERYBODY
    assert told(privacy_of(environ, private="git.corp.example")) == set()


def test_what_a_shell_calls_private_is_so_while_its_command_runs_and_after_it(environ):
    privacy = privacy_of(environ, private="other.example")
    privacy.sessions = lambda: [CORP]
    privacy.remember([CORP])
    privacy.note_asked(PATH)  # by whom ever: it is private to somebody who is there
    assert told(privacy) == set()
    privacy.sessions = tuple
    assert told(privacy) == set()
    assert told(privacy_of(environ)) == set(), "the next start must know it too"


def test_a_command_to_which_a_path_is_public_ends_the_word_of_a_shell_that_is_gone(environ):
    privacy = privacy_of(environ)
    privacy.remember([PrivateLists(*[Patterns("*")] * 3)])
    privacy.note_asked("example.com/open")
    assert told(privacy, "example.com/open") == EVERYBODY
    assert told(privacy) == set()
    privacy.remember([CORP])
    privacy.note_asked(PATH)
    privacy.remember([CORP])
    assert told(privacy) == set(), "it is private again to the next one who says so"


def test_a_companys_proxy_goes_on_hearing_of_its_modules(environ):
    environ["P2PMODS_NO_PROXY"] = ""
    privacy = privacy_of(environ, private="git.corp.example")
    privacy.remember([PrivateLists(*[Patterns("git.corp.example,more.example")] * 3)])
    assert told(privacy) == {"proxy"}
    assert told(privacy, "more.example/x") == set(), "of these the settings say nothing"


@pytest.mark.parametrize("text", ["", "{}x", '[{"private": 1}]', "[7]", '{"private": "x"}'])
def test_when_it_cannot_be_known_what_was_private_everything_is(environ, tmp_path, text):
    (tmp_path / "private.json").write_text(text)
    assert told(privacy_of(environ)) == set()


def test_more_words_than_anybody_has_are_taken_for_everything(environ, tmp_path):
    privacy = privacy_of(environ)
    privacy.remember([PrivateLists(Patterns(f"h{i}.example")) for i in range(MAX_REMEMBERED + 1)])
    assert told(privacy) == set()
    assert len(json.loads((tmp_path / "private.json").read_text())) == 1


def test_a_command_tells_what_its_settings_and_its_shell_call_private(environ, tmp_path):
    def said(**flags):
        return [str(lists.private) for lists in load_private(flags, environ)]

    assert said() == []
    environ["GONOPROXY"] = "none"
    assert said() == []
    del environ["GONOPROXY"]
    (tmp_path / "env").write_text("GOPRIVATE=file.example\n")
    assert said() == ["file.example"]
    environ["GOPRIVATE"] = "shell.example"
    assert said() == ["shell.example"]
    assert said(private="https://flag.example") == ["flag.example", "shell.example"]
    with pytest.raises(UsageError, match=r"corp.example or \*\.corp"):
        said(private="corp")
