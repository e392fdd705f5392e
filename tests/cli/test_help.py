"""Rules that the help of every command follows, and the format of usage errors."""

from __future__ import annotations

import inspect
import re
import shlex

import click
import pytest

from p2pmods import __version__
from p2pmods.cli.app import app
from p2pmods.cli.command_classes import DocumentedCommand
from p2pmods.cli.options import SettingOption, setting_options
from tests.cli.command_tree import ALL_COMMANDS
from tests.cli.runner import p2pmods_in_process

# Add the verb of a new command here.
VERBS = {
    *("Check", "Clear", "Configure", "Copy", "Create", "Diagnose", "Disable", "Enable", "Import", "Install", "Join"),
    *("Leave", "List", "Open", "Pause", "Prefetch", "Print", "Publish", "Remove", "Resume", "Revoke", "Run", "Serve"),
    *("Add", "Restart", "Set", "Share", "Show", "Start", "Stop", "Accept", "Appoint", "Change", "Make", "Replace"),
    *("Admit", "Free", "Restore", "Turn"),
}


COMMANDS = {f"p2pmods {path}".strip(): command for path, command in ALL_COMMANDS.items()}
SUBCOMMANDS = list(COMMANDS)[1:]


def help_text(path: str) -> str:
    done = p2pmods_in_process(*path.split()[1:], "--help")
    assert (done.status, done.err) == (0, "")
    return done.out


def command_options(path: str) -> list[click.Option]:
    command = COMMANDS[path]
    return [param for param in command.get_params(click.Context(command)) if isinstance(param, click.Option)]


def help_examples(path: str) -> list[str]:
    section = help_text(path).partition("\nExamples:\n")[2].partition("\n\n")[0]
    return [line.strip() for line in section.splitlines()]


def parse(arguments: list[str]) -> str:
    """Parse a command line without running it, and return the path of its command. Raises click.UsageError."""
    context = app.make_context("p2pmods", list(arguments))
    while isinstance(context.command, click.Group):
        # click does not expose a subcommand's name, so parse again to get the remaining words.
        _, rest, _ = context.command.make_parser(context).parse_args(list(arguments))
        if not rest:
            break
        name, command, arguments = context.command.resolve_command(context, rest)
        assert command is not None
        context = command.make_context(name, list(arguments), parent=context)
    return context.command_path


NODE_COMMANDS = [
    path for path in COMMANDS if any(isinstance(param, SettingOption) for param in command_options(path))
]


def test_the_top_level_help_says_what_p2pmods_is() -> None:
    assert "peer-to-peer Go module proxy" in help_text("p2pmods")


def test_the_help_lists_the_commands_for_a_new_user_first() -> None:
    section = help_text("p2pmods").partition("\nGet started:\n")[2].partition("\n\n")[0]
    assert [line.split()[0] for line in section.splitlines()][:5] == ["on", "team", "join", "nearby", "share"]


def listed_commands(text: str) -> list[str]:
    return re.findall(r"^  ([a-z][a-z-]*)  +[A-Z]", text, re.MULTILINE)


def test_the_help_is_short_and_all_lists_every_command() -> None:
    short = help_text("p2pmods")
    assert len(short.splitlines()) <= 45
    assert len(listed_commands(short)) <= 20
    assert "p2pmods help --all" in short
    assert sorted(listed_commands(p2pmods_in_process("help", "--all").out)) == sorted(app.commands)


def test_only_the_commands_of_the_short_help_are_completed() -> None:
    completed = [item.value for item in app.shell_complete(click.Context(app), "")]
    assert sorted(completed) == sorted(listed_commands(help_text("p2pmods")))


@pytest.mark.parametrize("path", SUBCOMMANDS)
def test_the_flags_and_arguments_of_a_command_are_the_parameters_of_its_function(path: str) -> None:
    command = COMMANDS[path]
    names = {param.name for param in command.params if not isinstance(param, SettingOption)}
    if path in NODE_COMMANDS:
        names = names - {"data"} | {"flags"}
    assert names == set(inspect.signature(command.callback).parameters)


def test_the_short_help_flag_does_not_depend_on_the_first_context() -> None:
    command = DocumentedCommand("new")
    assert command.get_params(click.Context(command))[-1].opts == ["-h", "--help"]


def test_the_version_command_prints_the_same_as_the_flag() -> None:
    assert p2pmods_in_process("version").out == p2pmods_in_process("--version").out == f"p2pmods {__version__}\n"


@pytest.mark.parametrize("path", SUBCOMMANDS)
def test_help_has_a_summary_that_starts_with_a_verb_and_a_description(path: str) -> None:
    _usage, summary, *description = help_text(path).partition("\n\nExamples:\n")[0].split("\n\n")
    assert summary.split()[0].rstrip(",") in VERBS
    assert "\n" not in summary
    assert description


@pytest.mark.parametrize("path", COMMANDS)
def test_help_has_examples_that_parse(path: str) -> None:
    examples = help_examples(path)
    assert examples
    for example in examples:
        program, *arguments = shlex.split(example, comments=True)
        assert program == "p2pmods"
        assert f"{parse(arguments)} ".startswith(f"{path} ")


@pytest.mark.parametrize("line", ["stauts", "up --pear x", "swarm join", "swarm list extra", "alarms show"])
def test_a_wrong_example_would_not_parse(line: str) -> None:
    with pytest.raises(click.UsageError):
        parse(line.split())


@pytest.mark.parametrize("path", COMMANDS)
def test_options_with_a_value_or_a_negation_show_their_default(path: str) -> None:
    context = click.Context(COMMANDS[path])
    for option in command_options(path):
        record = option.get_help_record(context)
        if record is not None and (not option.is_flag or option.secondary_opts):
            assert re.search(r"\w.*\[default: \S.*\]$", record[1]), option.opts


@pytest.mark.parametrize("path", COMMANDS)
def test_help_fits_a_narrow_terminal(path: str) -> None:
    assert max(map(len, help_text(path).splitlines())) < 80


@pytest.mark.parametrize("path", NODE_COMMANDS)
def test_only_up_lists_the_node_flags(path: str) -> None:
    text = help_text(path)
    listed = set(re.findall(r"^  (--[\w-]+)(?: [A-Z/]|  )", text, re.MULTILINE))
    flags = {option.opts[0] for option in setting_options()}
    if path == "p2pmods up":
        assert flags <= listed
    else:
        assert flags & listed == ({"--private"} if path in ("p2pmods init", "p2pmods team create") else set())
        assert "`p2pmods up --help`" in " ".join(text.split())


def test_a_command_without_node_flags_does_not_mention_them() -> None:
    assert "p2pmods run" in NODE_COMMANDS
    assert "Node flags" not in help_text("p2pmods status")


@pytest.mark.parametrize(
    ("line", "problem", "command"),
    [
        ("stauts", "unknown command 'stauts' (did you mean status?)", "--help"),
        ("service rnu", "unknown command 'rnu'", "service --help"),
        ("--frobnicate", "unknown flag --frobnicate", "--help"),
        ("status --jsno", "unknown flag --jsno (did you mean --json?)", "status --help"),
        ("swarm join", "missing argument INVITE", "swarm join --help"),
        ("run", "missing argument CMD", "run --help"),
        ("up --peer", "flag --peer requires a value", "up --help"),
        ("status --json=yes", "flag --json does not take a value", "status --help"),
        ("status --data=", "invalid value for --data: the directory name is empty", "status --help"),
        ("stop now", "unexpected extra argument (now)", "stop --help"),
        ("serve", "unknown command 'serve'", "on"),
        ("quit", "unknown command 'quit'", "stop"),
        ("go build", "unknown command 'go'", "run -- go build ./..."),
        ("alarms 3f9a", "unknown command '3f9a'", "alarms show ID"),
    ],
)
def test_a_usage_error_states_the_problem_and_gives_a_hint(line: str, problem: str, command: str) -> None:
    done = p2pmods_in_process(*line.split())
    first, second = done.err.splitlines()
    assert (done.status, done.out, first) == (2, "", f"p2pmods: {problem}")
    assert second.startswith("hint: ")
    assert f"`p2pmods {command}`" in second


@pytest.mark.parametrize("arguments", [["\x1b[2J"], ["--\x1b[2J"], ["stop", "\x1b[2J"], ["alarms", "\x1b[2J"]])
def test_a_usage_error_escapes_control_characters(arguments: list[str]) -> None:
    done = p2pmods_in_process(*arguments)
    assert done.status == 2
    assert "\x1b" not in done.err


@pytest.mark.parametrize("flags", [[], ["--json"]])
def test_projects_list_is_the_same_as_projects(flags: list[str]) -> None:
    listed = p2pmods_in_process("projects", "list", *flags)
    assert listed.status == 0
    assert listed == p2pmods_in_process("projects", *flags) == p2pmods_in_process("projects", *flags, "list")
