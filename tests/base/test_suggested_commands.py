"""The commands that hints suggest include the flags that select the right node."""

from __future__ import annotations

import ast
import re
from typing import TYPE_CHECKING

import pytest

from p2pmods.base.suggested_commands import set_node_selector, suggest
from p2pmods.cli.app import app
from p2pmods.config.settings.sources import default_data, node_selector
from tests.product_source import MODULES, ROOT, outline_of, text_of

if TYPE_CHECKING:
    from pathlib import Path

COMMAND = re.compile(rf"(?<![\w/.-])p2pmods ({'|'.join(app.commands)})\b")

# Files that mention commands without `hint()`, because the commands are for another node or are not instructions.
EXEMPT_FILES = {
    "cli/app.py": "the help of p2pmods itself",
    "cli/command_classes.py": "help text",
    "config/settings/settings.py": "the settings reference, and commands for other machines",
    "cli/commands/sharing/export.py": "for another machine",
}
PROSE = (
    ", or `p2pmods nearby ",  # for another machine
    "p2pmods swarm join",  # typed on other machines
    "--trust-private` on a machine that stays",  # likewise
    "p2pmods join ",  # likewise
    "which `p2pmods swarm invite ",  # likewise
    "which `p2pmods team invite` prints",  # likewise
    "which `p2pmods team invite --ci LABEL` prints",  # likewise
    "ask an administrator to run `p2pmods team approve ",  # likewise
    "on the machine that created the invite, run `p2pmods start` and `p2pmods doctor`",  # likewise
    "have them build with `p2pmods run -- go ...`",  # likewise
    "it needs `p2pmods run` wherever",
    "made by `p2pmods team create`",
    "that `p2pmods team create` printed",
    "or a target of `p2pmods get`",  # the help of a flag
    "trees that `p2pmods alarms show` lists",  # likewise
    "a node started with `p2pmods up`",
    "for the service with `p2pmods on`",  # Each user has only one service.
    "failed to start\nhint: run `p2pmods logs`",  # likewise
    "after each login, run `p2pmods on`",  # likewise
    ", then run `p2pmods team setup`",  # likewise
    "`p2pmods peers` on that machine",
    "the full URL that `p2pmods share` prints",
    "guests of `p2pmods share`",
    "was blocked with `p2pmods rm`",
    *("p2pmods on a", "p2pmods on th", "urn p2pmods off"),  # not commands
    "p2pmods swarm v1",
    "p2pmods service",  # Each user has only one service.
)


def texts(path: Path) -> list[str]:
    """Return the string literals of a file that may name the program, except docstrings."""
    if not re.search(r"p2pmods(?!\.\w)", text_of(path)):
        return []
    return [node.value for node in outline_of(path).strings if isinstance(node, ast.Constant)]


def test_every_suggested_command_is_built_with_hint() -> None:
    """Add text that only mentions a command, without suggesting it, to PROSE."""
    plain = [
        f"{path.relative_to(ROOT)}: {text}"
        for path in MODULES
        if path.relative_to(ROOT).as_posix() not in EXEMPT_FILES
        for text in texts(path)
        if COMMAND.search(text) and not any(part in text for part in PROSE)
    ]
    assert not plain


def test_no_hint_leads_to_init_which_shares_with_the_whole_network() -> None:
    hint = re.compile(r"""suggest\([^)]*["']init\b|`p2pmods init""")
    assert [path for path in MODULES if hint.search(text_of(path))] == []


@pytest.mark.posix("the quotes and variables of sh")
def test_a_hint_selects_the_node_that_it_refers_to(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("p2pmods.config.settings.sources.user_config_file", lambda: tmp_path / "none")
    monkeypatch.setattr("os.name", "posix")
    second = tmp_path / "a second"
    assert node_selector(default_data(), {}) == ("", ""), "every command finds it by itself"
    assert node_selector(second, {}) == ("", f" --data '{second}'")
    assert node_selector(second, {"P2PMODS_DATA": str(tmp_path)}) == ("", f" --data '{second}'")
    assert node_selector(second, {"P2PMODS_DATA": str(second)}) == (f"P2PMODS_DATA='{second}' ", "")
    assert node_selector(default_data(), {"P2PMODS_DATA": str(second)}) == ("", f" --data {default_data()}")


def test_the_selecting_flag_is_inserted_before_the_double_dash() -> None:
    set_node_selector("", " --data /second")
    try:
        assert suggest("open") == "p2pmods open --data /second"
        assert suggest("run -- go build ./...") == "p2pmods run --data /second -- go build ./..."
    finally:
        set_node_selector("", "")
    assert suggest("open") == "p2pmods open"
