"""An invite survives being copied and pasted, and an invalid one is rejected."""

from __future__ import annotations

import base64
import json
import os
import re
import stat
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from p2pmods.base.errors import UserError
from p2pmods.config import load_config
from p2pmods.config.privacy.team_paths import SharedPaths
from p2pmods.config.state.joined_swarms import (
    INVALID_INVITE_MESSAGE,
    MAX_SWARMS,
    Memberships,
    PrivateSwarm,
    _checksum,
    format_invite,
    new_secret,
    parse_invite,
    parse_swarm_setting,
    read_joined_swarms,
)
from p2pmods.config.values.team_patterns import MAX_PATTERNS_LENGTH
from p2pmods.config.values.values import Address, SwarmSetting
from p2pmods.go.gomod.patterns import Patterns
from tests.cli.runner import is_one_error
from tests.config.teams import write_joined_swarms

if TYPE_CHECKING:
    from pathlib import Path

PEERS = (Address("192.168.1.5", 3072), Address("2001:db8::5", 40000))
OFFICE = PrivateSwarm("office", bytes(range(32)), PEERS)
INVITE = format_invite(OFFICE)
names = st.from_regex(r"[a-z0-9]([a-z0-9-]{0,20}[a-z0-9])?", fullmatch=True).filter(lambda name: name != "public")
patterns = st.lists(st.from_regex(r"(\*\.)?[a-z]{1,9}\.example(/[A-Za-z0-9*?]{1,9})?", fullmatch=True), max_size=3)
addresses = st.builds(Address, st.ip_addresses().map(str), st.integers(1, 65535))


@pytest.mark.slow
@settings(deadline=None)  # Generating the first pattern in a process is slow.
@given(names, st.binary(min_size=32, max_size=32), st.lists(addresses, max_size=4), patterns)
def test_invite_round_trips(name: str, secret: bytes, peers: list[Address], patterns: list[str]) -> None:
    swarm = PrivateSwarm(name, secret, tuple(peers), Patterns(",".join(patterns)))
    assert parse_invite(format_invite(swarm)) == swarm


def test_longest_invite_survives_line_wrapping_in_a_chat() -> None:
    text = ("git.corp.example/team," * MAX_PATTERNS_LENGTH)[: MAX_PATTERNS_LENGTH - 1] + "x"
    swarm = PrivateSwarm("o" * 63, bytes(32), (Address("2001:db8::5", 40000),) * 4, Patterns(text))
    invite = f"p2pmods swarm join {format_invite(swarm)}"
    assert parse_invite("\n> ".join(invite[at : at + 72] for at in range(0, len(invite), 72))) == swarm


def test_invite_without_patterns_uses_format_1() -> None:
    code = INVITE.partition(":")[2].upper()
    assert base64.b32decode(code + "=" * (-len(code) % 8))[4] == 1


@pytest.mark.parametrize("pattern", ["*", "*.com", "github.com", "github.com/*", "github.com/a*/x", "golang.org/x"])
def test_invite_that_matches_public_modules_is_rejected(pattern: str) -> None:
    invite = format_invite(replace(OFFICE, patterns=Patterns(f"git.corp.example,{pattern}")))
    with pytest.raises(UserError, match=re.escape(f"'{pattern}' matches public modules")):
        parse_invite(invite)


def test_team_saved_by_an_earlier_release_has_no_patterns(tmp_path: Path) -> None:
    table = {key: value for key, value in OFFICE.to_json().items() if key != "patterns"}
    (tmp_path / "swarms.json").write_text(json.dumps({"swarms": [table]}))
    assert not read_joined_swarms(tmp_path)["office"].patterns


def test_invite_is_one_lowercase_alphanumeric_word() -> None:
    name, code = INVITE.split(":")
    assert name == "office"
    assert code.isalnum()
    assert code.islower()


@pytest.mark.parametrize(
    "pasted",
    [
        pytest.param(f"p2pmods swarm join {INVITE}", id="whole command"),
        pytest.param(f"$ /opt/bin/p2pmods  swarm join {INVITE}\n", id="with a prompt"),
        pytest.param(f"'{INVITE}'", id="single quotes"),
        pytest.param(f'"{INVITE}"', id="double quotes"),
        pytest.param(f"“{INVITE}”", id="curly double quotes"),
        pytest.param(f"\u2018{INVITE}\u2019", id="curly single quotes"),
        pytest.param(f"`{INVITE}`", id="backticks"),
        pytest.param(f"**{INVITE}**", id="bold"),
        pytest.param(f"  {INVITE[:40]}\n{INVITE[40:]} ", id="wrapped"),
        pytest.param(f"> p2pmods swarm join {INVITE[:40]}\r\n> {INVITE[40:]}", id="wrapped in a quotation"),
        pytest.param(f"{INVITE[:30]}\u200b{INVITE[30:]}\u00a0", id="invisible characters"),
        pytest.param(f"{INVITE}.", id="final period"),
        pytest.param(INVITE.capitalize(), id="capitalized"),
        pytest.param(INVITE.upper(), id="upper case"),
    ],
)
def test_invite_is_parsed_as_people_paste_it(pasted: str) -> None:
    assert parse_invite(pasted) == OFFICE


@pytest.mark.parametrize(
    "message",
    [
        "Here is our invite: {} - see you at 10:30!",
        "Invite:{}.Thanks",
        "Run `p2pmods join {}`, then tell me.",
        'She wrote "run p2pmods join {} --yes and you are in".',
        "use {} a second time if it fails",
        "Hi,\r\n\r\n> our invite({})\r\nAda",
        "p2pmods join {0}\nor, in CI, P2PMODS_SWARM={0}",
        "{} (the binary at https://corp.example:8443/p2pmods has sha256:" + "5a" * 32 + ")",
    ],
)
@pytest.mark.parametrize("invite", [INVITE, f"my-office:{OFFICE.secret.hex()}"])
def test_invite_is_found_in_a_sentence(message: str, invite: str) -> None:
    assert parse_invite(message.format(invite)) == parse_invite(invite)


def test_wrapped_invite_is_found_in_a_sentence() -> None:
    swarm = PrivateSwarm("my-office", bytes(32))
    invite = format_invite(swarm)
    assert parse_invite(f"> Please use my-\n> {invite[3:40]}\n> {invite[40:]} before noon") == swarm


@pytest.mark.parametrize("message", ["{} {}", "p2pmods join {}\np2pmods join {}", "Not `{}`, but `{}`."])
@pytest.mark.parametrize("other", [format_invite(PrivateSwarm("office", b"x" * 32)), f"lab:{'5a' * 32}"])
def test_two_different_invites_are_refused(message: str, other: str) -> None:
    with pytest.raises(UserError, match="2 different invites") as refusal:
        parse_invite(message.format(INVITE, other))
    assert is_one_error(str(refusal.value))
    assert not any(invite[-20:] in str(refusal.value) for invite in (INVITE, other))


@pytest.mark.parametrize("text", [f"Use {INVITE[:-8]} to join.", "a:" * 3000, "a:" + "a " * 2999, "a-" * 3000])
def test_a_sentence_without_a_complete_invite_is_rejected(text: str) -> None:
    with pytest.raises(UserError, match="invalid invite"):
        parse_invite(text)


@pytest.mark.parametrize("name", ["acme.corp", "müller", "a" * 64])
def test_an_invalid_name_before_a_secret_is_not_shortened(name: str) -> None:
    with pytest.raises(UserError, match="invalid invite"):
        parse_invite(f"{name}:{'5a' * 32}")


def test_an_underscore_does_not_shorten_the_name_before_a_secret() -> None:
    assert parse_invite(f"my_team:{'5a' * 32}").name == "myteam"
    assert parse_invite(f"Please use _team:{'5a' * 32}_ today").name == "team"


def test_a_swarm_named_join_can_be_joined() -> None:
    swarm = PrivateSwarm("join", bytes(32))
    assert parse_invite(f"p2pmods swarm join {format_invite(swarm)}") == swarm


def test_swarm_setting_value_is_accepted_as_an_invite() -> None:
    assert parse_invite(f"office:{OFFICE.secret.hex()}") == PrivateSwarm("office", OFFICE.secret)


@given(st.integers(0, len(INVITE) - 1))
def test_truncated_invite_is_rejected(length: int) -> None:
    with pytest.raises(UserError, match="invalid invite"):
        parse_invite(INVITE[:length])


@given(st.integers(0, len(INVITE) - 1), st.sampled_from("abcxyz27:0189 é\x00"))
def test_changed_character_never_yields_another_team(at: int, letter: str) -> None:
    try:
        found = parse_invite(INVITE[:at] + letter + INVITE[at + 1 :])
    except UserError:
        return
    assert found == OFFICE


@given(st.text(max_size=200))
def test_arbitrary_text_is_rejected_with_one_error(text: str) -> None:
    with pytest.raises(UserError) as refusal:
        parse_invite(text)
    assert is_one_error(str(refusal.value))


def invite_with_body(body: bytes) -> str:
    """Return an invite with a valid checksum, as an attacker or a later release could make."""
    return f"office:{base64.b32encode(_checksum('office', body) + body).decode().rstrip('=')}"


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\x01",
        b"\x01" + bytes(31),
        b"\x01" + bytes(32) + b"\x06",
        b"\x01" + bytes(32) + b"\x06" + bytes(6),
        b"\x01" + bytes(32) + b"\x05" + b"\x01" * 5,
        b"\x01" + bytes(32) + (b"\x06" + b"\x01" * 6) * 5,
        b"\x02" + bytes(32),
        b"\x02" + bytes(32) + b"\x00\x04corp",
        b"\x02" + bytes(32) + b"\x00\x05a.b,,",
        b"\x02" + bytes(32) + b"\x00\x0ba.b,c.d\x1b[0m",
        b"\x02" + bytes(32) + b"\x00\x0ca.b,[ -z].cd",
        b"\x02" + bytes(32) + b"\x00\x04a.\xc3\xa9",
        b"\x02" + bytes(32) + b"\x07\xd1" + b"a.b," * 500 + b"b",
        b"\x02" + bytes(32) + b"\xff\xffa.b",
    ],
    ids=[
        *(
            "empty",
            "no secret",
            "short secret",
            "truncated address",
            "port 0",
            "bad address length",
            "five addresses",
        ),
        *(
            "no size",
            "no host",
            "empty pattern",
            "escape",
            "space",
            "umlaut",
            "2001 characters",
            "truncated patterns",
        ),
    ],
)
def test_crafted_invite_is_rejected(body: bytes) -> None:
    with pytest.raises(UserError) as refusal:
        parse_invite(invite_with_body(body))
    assert str(refusal.value) == INVALID_INVITE_MESSAGE


def test_invite_from_a_newer_release_is_reported_as_such() -> None:
    with pytest.raises(UserError, match="newer version"):
        parse_invite(invite_with_body(b"\x7f" + bytes(40)))


def test_oversized_invite_is_rejected() -> None:
    with pytest.raises(UserError):
        parse_invite("a" * 10_000_000)


def test_swarms_file_round_trips_and_is_private(tmp_path: Path) -> None:
    assert read_joined_swarms(tmp_path) == {}
    write_joined_swarms(tmp_path, [OFFICE])
    assert read_joined_swarms(tmp_path) == {"office": OFFICE}
    if os.name != "nt":
        assert stat.S_IMODE((tmp_path / "swarms.json").stat().st_mode) == 0o600


@pytest.mark.parametrize(
    "text",
    [
        "",
        "[]",
        '{"swarms": 5}',
        '{"swarms": [5]}',
        '{"swarms": [], "public": "no"}',
        '{"swarms": [], "rotated": {"secret": "5a", "replaces": []}}',
        '{"swarms": [{"name": "office", "secret": "5a", "peers": []}]}',
        '{"swarms": [{"name": "../x", "secret": "' + "5a" * 32 + '", "peers": []}]}',
        '{"swarms": [{"name": "office", "secret": "' + "5a" * 32 + '", "peers": ["a b"]}]}',
        '{"swarms": [{"name": "public", "secret": "' + "5a" * 32 + '", "peers": []}]}',
        '{"swarms": ' + "[" * 50_000,
    ],
)
def test_corrupt_swarms_file_is_reported_and_left_unchanged(tmp_path: Path, text: str) -> None:
    (tmp_path / "swarms.json").write_text(text)
    with pytest.raises(UserError, match=r"swarms\.json is damaged.*\nhint: delete it"):
        read_joined_swarms(tmp_path)
    assert (tmp_path / "swarms.json").read_text() == text


def test_joining_a_different_team_with_the_same_name_is_rejected() -> None:
    with pytest.raises(UserError, match=r"different team.*\nhint: .*team leave --team office"):
        Memberships().with_team(OFFICE).with_team(PrivateSwarm("office", bytes(32)))
    with pytest.raises(UserError, match="office: the `swarm` setting has a different team"):
        Memberships(SwarmSetting("office", bytes(32))).with_team(OFFICE)


def test_rejoining_updates_addresses_but_keeps_them_if_the_invite_has_none() -> None:
    moved = PrivateSwarm("office", OFFICE.secret, (Address("10.0.0.1", 3072),))
    member = Memberships().with_team(OFFICE)
    assert member.with_team(moved).teams == {"office": moved}
    assert member.with_team(PrivateSwarm("office", OFFICE.secret)).teams == {"office": OFFICE}


def test_the_number_of_swarms_is_bounded() -> None:
    full = Memberships(joined={f"s{i}": PrivateSwarm(f"s{i}", bytes(32)) for i in range(MAX_SWARMS)})
    with pytest.raises(UserError, match="leave one first"):
        full.with_team(OFFICE)
    assert full.with_team(full.teams["s3"]) == full


TEAM = replace(OFFICE, patterns=Patterns("git.corp.example"))


def rotated(memberships: Memberships) -> Memberships:
    old = memberships.teams["office"]
    return memberships.with_secret(old, replace(old, secret=new_secret(old.secret), peers=()))


@pytest.mark.parametrize("form", ["{}", " {}\n", "p2pmods join {}", "p2pmods swarm join '{}'"])
def test_the_swarm_setting_accepts_an_invite_and_never_shows_it(form: str) -> None:
    invite = format_invite(TEAM)
    config = load_config({}, {"P2PMODS_SWARM": form.format(invite), "GOENV": "off"}, lambda: None)
    memberships = Memberships(config.swarm)
    assert (memberships.teams, memberships.public) == ({"office": TEAM}, False)
    assert config.texts["swarm"] == "office:(secret)"
    assert invite[10:30] not in repr(config) + repr(memberships)


def test_a_truncated_invite_in_the_setting_is_reported_without_showing_it() -> None:
    invite = format_invite(TEAM)
    with pytest.raises(UserError, match=r"P2PMODS_SWARM.*incomplete or mistyped\nhint: copy it") as error:
        load_config({}, {"P2PMODS_SWARM": invite[:-9], "GOENV": "off"}, lambda: None)
    assert invite[10:30] not in str(error.value)


def test_a_name_and_secret_in_the_setting_shares_no_private_modules() -> None:
    assert not Memberships(parse_swarm_setting(f"office:{OFFICE.secret.hex()}")).teams["office"].patterns


def test_a_rotated_secret_overrides_every_earlier_one_in_the_setting(tmp_path: Path) -> None:
    first = Memberships(parse_swarm_setting(format_invite(TEAM)))
    second = rotated(first)
    last = rotated(rotated(second))
    last.write(tmp_path)
    assert Memberships.read(tmp_path, first.setting).teams == {"office": replace(TEAM, secret=last.successor)}
    assert Memberships.read(tmp_path, second.teams["office"].setting).teams["office"].secret == last.successor
    assert Memberships.read(tmp_path, SwarmSetting("office", bytes(32))).teams["office"].secret == bytes(32)
    assert Memberships.read(tmp_path).teams == {}, "removing the setting leaves the team"


def test_a_team_that_is_joined_and_in_the_setting_never_returns_to_an_old_secret() -> None:
    both = rotated(rotated(Memberships(OFFICE.setting).with_team(TEAM)))
    assert both.teams["office"].patterns == TEAM.patterns
    assert both.without_team("office").teams["office"].secret == both.teams["office"].secret != OFFICE.secret
    unaware = replace(rotated(Memberships().with_team(TEAM)), setting=OFFICE.setting)  # rotated without the setting
    assert unaware.without_team("office").teams["office"].secret == unaware.teams["office"].secret != OFFICE.secret


def test_private_paths_in_the_setting_count_even_if_another_team_has_the_same_name() -> None:
    other = PrivateSwarm("office", bytes(32))
    assert Memberships(parse_swarm_setting(format_invite(TEAM)), {"office": other}).all_teams == [other, TEAM]


def test_withheld_patterns_stay_withheld_although_the_swarm_setting_has_them(tmp_path: Path) -> None:
    setting = parse_swarm_setting(format_invite(OFFICE.with_patterns(Patterns("corp.example"), is_shared=True)))
    Memberships(setting).with_team(OFFICE.with_patterns(Patterns("corp.example"), is_shared=False)).write(tmp_path)
    paths = SharedPaths(swarms=tuple(Memberships.read(tmp_path, setting).all_teams))
    assert (paths.matches("corp.example/a"), paths.owner("corp.example/a"), paths.patterns()) == (True, None, "")


def test_a_team_in_the_setting_replaces_the_public_swarm_even_if_that_was_once_rejoined() -> None:
    rejoined = Memberships().with_public(is_member=False).with_public(is_member=True)
    assert rejoined.public
    assert not replace(rejoined, setting=OFFICE.setting).public
    assert Memberships(OFFICE.setting).with_public(is_member=True).public
