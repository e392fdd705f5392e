"""Tests that a policy survives being printed, saved by a shell and read again."""

from __future__ import annotations

import codecs
import io
import random
import sys
from pathlib import Path

import pytest

from p2pmods.base.errors import UserError
from p2pmods.cli.commands.teams.policy_file import print_difference, print_policy, read_policy_file, restore_lines
from p2pmods.config.values.team_policy import MAX_POLICY_SIZE, parse_policy

pytestmark = pytest.mark.slow

HIDDEN = "\u00a0\u0085\u009b\u2028\u202e\u200b\u3000\ufeff\U000e0041"
RULE = '[[deny]]\nmodule = "example.com/new"\n'


def powershell(code_page):
    return lambda data: data.decode(code_page, "replace").replace("\n", "\r\n").encode("utf-16")


SHELLS = {
    "plain": lambda data: data,
    "byte order mark": lambda data: codecs.BOM_UTF8 + data,
    "no last newline": lambda data: data.rstrip(b"\n"),
    "big-endian": lambda data: codecs.BOM_UTF16_BE + data.decode().encode("utf-16-be"),
    **{name: powershell(name) for name in ("utf-8", "cp437", "cp850", "cp866", "cp1252")},
}


def random_policy(seed):
    rng = random.Random(seed)
    lines = []
    for number in range(rng.randrange(1, 4)):
        quote = rng.choice(["'", '"', "'''", '"""'])
        space = rng.choice(" \t\u00a0\u0085\u2028\u3000")
        note = "".join(rng.choices(f"a ?#ü日😀{HIDDEN}", k=rng.randrange(6)))
        modules = f"example.com/a{number},{space}example.com/b{number}"
        lines += [f"[[deny]] #{note}", f"module = {quote}{modules}{quote}", f"reason = {quote}{note}{quote}"]
    newline = rng.choice(["\n", "\r\n"])
    return newline.join(lines) + newline * rng.randrange(3)


def printed(text, encoding="utf-8", platform="linux"):
    stream = io.TextIOWrapper(io.BytesIO(), encoding, "backslashreplace", newline="\n", write_through=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "stdout", stream)
        patch.setattr(sys, "platform", platform)
        print_policy(text)
    return stream.buffer.getvalue()


def read(data):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
        return read_policy_file(Path("-"))


@pytest.mark.parametrize("shell", SHELLS)
@pytest.mark.parametrize("output", [("utf-8", "linux"), ("ascii", "linux"), ("cp1252", "linux"), ("utf-8", "win32")])
def test_only_edits_change_a_saved_policy(shell, output):
    for text in ["", *map(random_policy, range(40))]:
        data = printed(text, *output)
        assert not set(data.decode()) & set(HIDDEN)
        assert restore_lines(read(SHELLS[shell](data)), text) == text
        edited = restore_lines(read(SHELLS[shell](data + RULE.encode())), text)
        assert parse_policy(edited) == parse_policy(f"{text}\n{RULE}")


def test_editing_a_line_keeps_its_other_patterns():
    for text in map(random_policy, range(40)):
        edited = restore_lines(read(printed(text).replace(b"com/a", b"com/c")), text)
        assert all(rule.patterns[1] == f"example.com/b{rule.number - 1}" for rule in parse_policy(edited).deny)


def test_largest_policy_survives_a_lossy_code_page():
    text = "#ü\n" * (MAX_POLICY_SIZE // 4)
    assert restore_lines(read(powershell("cp932")(printed(text, platform="win32"))), text) == text


@pytest.mark.parametrize("character", HIDDEN)
def test_difference_spells_out_invisible_characters(character, capsys):
    print_difference("# a?b\n", f"# a{character}b\n", Path("file"))
    assert f"-# a?b\n+# a<U+{ord(character):04X}>b\n" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        ("# Prüfung".encode("cp1252"), "save it as UTF-8"),
        (RULE.encode("utf-16")[:-1], "save it as UTF-8"),
        (RULE.encode("utf-16-le"), "cannot parse"),
        ('cooldown =\u00a0"7d"'.encode(), "U\\+00A0"),
        (("#" * (3 << 20)).encode("utf-16"), "larger than"),
    ],
    ids=["Windows-1252", "truncated", "no byte order mark", "no-break space", "huge"],
)
def test_unreadable_file_is_rejected_with_the_reason(data, expected):
    with pytest.raises(UserError, match=expected):
        read(data)
