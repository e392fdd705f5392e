"""An edit changes one key and its own lines. The oracles are `tomllib` and the pieces of a random file."""

from __future__ import annotations

import tomllib
from random import Random

import pytest

from p2pmods.config.settings.toml_edit import edited, lines_of, with_lines

Piece = tuple[str | None, str, str, str]  # The top-level key, if any, and the text before, of and after the value.
RULE = '# malware\n[[deny]]\nmodule = "example.com/bad"\n'
KEYS = ("seed", "cooldown", "peers", "name", "module")
SPELLINGS = ("{} = ", "{}=", '  "{}"\t=  ', "'{}' = ")
VALUES = (
    *("true", "-1_000", "1.5e3", "1979-05-27 07:32:00Z", '""', "''", '"a # [b"', r'"\"=\\"', r"'C:\'", '"é\u2028"'),
    *('"""\n[[deny]]\nseed = 1 \\\n"" #"""""', "'''\n# \\\n'' ]''''", '{ a = "}", seed = [\n1] }', "{}"),
    *("[]", '[\n  "a", # it\'s ]\n\n  [ "b" ],\n]', "[[1]]"),
)
COMMENTS = ("", "", "  # why", "#it's \"= [", ' # """')
FILLERS = ("\n", " \t\n", "# seed = 1\n", "  #[[deny]] '\n")
HEADERS = ("[[deny]]", "[[allow]]", ' [[ "deny" ]]')
NEW_VALUES = (None, True, 3, "", "7d", 'a"\\\n#\x1b\x7f\x00é\U0001f600')


@pytest.mark.parametrize(
    ("before", "value", "after"),
    [
        ("", True, "seed = true\n"),
        ("# mine\nmdns = false", True, "# mine\nmdns = false\nseed = true\n"),
        ("seed = false  # why\n", True, "seed = true  # why\n"),
        (RULE, True, f"seed = true\n\n{RULE}"),
        (f"mdns = false\n\n{RULE}", True, f"mdns = false\nseed = true\n\n{RULE}"),
        ("mdns = false\r\n\r\n[[deny]]\r\n", True, "mdns = false\r\nseed = true\r\n\r\n[[deny]]\r\n"),
        ('name = """\n[a]\n"""\n', True, 'name = """\n[a]\n"""\nseed = true\n'),
        (f"# mine\nseed = true\n{RULE}", None, f"# mine\n{RULE}"),
    ],
)
def test_an_edit_keeps_the_rest_of_the_file(before: str, value: object, after: str) -> None:
    assert edited(before, "seed", value) == after


def random_pieces(random: Random) -> list[Piece]:
    pieces: list[Piece] = []
    for header in [None, *random.choices(HEADERS, k=random.randrange(5))]:
        pieces += [(None, filler, "", "") for filler in random.choices(FILLERS, k=random.randrange(3))]
        if header is not None:
            pieces.append((None, header, "", f"{random.choice(COMMENTS)}\n"))
        for key in random.sample(KEYS, random.randrange(4)):
            start = random.choice(SPELLINGS).format(key)
            pieces.append((None if header else key, start, random.choice(VALUES), f"{random.choice(COMMENTS)}\n"))
    return pieces


@pytest.mark.slow
def test_an_edit_of_a_random_file_changes_only_its_own_lines() -> None:
    for seed in range(500):
        random = Random(seed)
        pieces, key, value = random_pieces(random), random.choice(KEYS), random.choice(NEW_VALUES)
        mark, newline = random.choice(["", "\ufeff"]), random.choice(["\n", "\r\n"])
        body = "".join("".join(piece[1:]) for piece in pieces).replace("\n", newline)
        if pieces and pieces[-1][1] != "\n" and random.random() < 0.5:
            body = body.removesuffix(newline)

        result = edited(mark + body, key, value)

        assert result.startswith(mark), seed
        wanted = {name: each for name, each in (tomllib.loads(body) | {key: value}).items() if each is not None}
        assert tomllib.loads(result.removeprefix(mark)) == wanted, seed
        restored = with_lines(result, key, lines_of(mark + body, key))
        assert tomllib.loads(restored.removeprefix(mark)) == tomllib.loads(body), seed
        if "\r\n" in body:
            assert "\n" not in result.replace("\r\n", ""), seed
        lines = result.removeprefix(mark).replace("\r\n", "\n")
        check_lines(pieces, key, value, lines if lines.endswith("\n") or not lines else f"{lines}\n")


def check_lines(pieces: list[Piece], key: str, value: object, result: str) -> None:
    """Check that `result` has every line of `pieces`, except for the value of `key`."""
    texts, keys = ["".join(piece[1:]) for piece in pieces], [piece[0] for piece in pieces]
    start, end = "", ""
    if key in keys:
        index = keys.index(key)
        del texts[index]
        if value is not None:
            start, end = pieces[index][1], pieces[index][3]
    else:  # A new line goes after the last setting, so that it cannot separate a comment from its table.
        index = max((index + 1 for index, name in enumerate(keys) if name), default=0)
        if not any(piece[1] in HEADERS for piece in pieces):
            index = len(pieces)
        if value is not None:
            start, end = f"{key} = ", "\n\n" if index == 0 and pieces else "\n"
    before, after = "".join(texts[:index]) + start, end + "".join(texts[index:])
    literal = "" if value is None else result[len(before) : len(result) - len(after)]
    assert (result, "\n" in literal) == (before + literal + after, False)


@pytest.mark.parametrize("old", ["typo.a = 1\ntypo.b = 2\n", "[typo]\na = 1\n[typo.b]\n", "[[typo]]\n[[typo]]\n"])
def test_a_key_that_is_a_table_can_be_removed_or_replaced(old: str) -> None:
    text = f"seed = true\n{old}{RULE}"
    assert edited(text, "typo", None) == f"seed = true\n{RULE}"
    assert edited(text, "typo", 1) == f"seed = true\ntypo = 1\n{RULE}"
    assert with_lines(edited(text, "typo", 1), "typo", lines_of(text, "typo")) == text
