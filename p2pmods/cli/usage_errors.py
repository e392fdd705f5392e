"""Reword click's usage errors in the error format of p2pmods: `what failed: cause`, then a `hint:` line."""

from __future__ import annotations

import click

from p2pmods.base.errors import printable
from p2pmods.base.suggested_commands import suggest


def describe_usage_error(error: click.UsageError) -> str:
    """Return the problem, and a hint that names the help of the command that was misused."""
    names = error.ctx.command_path.split()[1:] if error.ctx else []
    purpose = "to list the commands" if isinstance(error, click.NoSuchCommand) else "for usage"
    return f"{_problem(error)}\nhint: run `{suggest(' '.join([*names, '--help']))}` {purpose}"


def _problem(error: click.UsageError) -> str:
    match error:
        case click.NoSuchCommand():
            group = error.ctx.command if error.ctx else None
            commands = group.commands if isinstance(group, click.Group) else {}
            similar = [name for name in error.possibilities or () if not commands[name].hidden]
            return f"unknown command {printable(error.command_name)!r}{_did_you_mean(similar)}"
        case click.NoSuchOption():
            return f"unknown flag {printable(error.option_name)}{_did_you_mean(error.possibilities or [])}"
        case click.MissingParameter(param=click.Parameter() as param):
            return f"missing argument {param.human_readable_name.removesuffix('...')}"
        case click.BadParameter(param=click.Option() as option):
            return f"invalid value for {option.opts[0]}: {printable(error.message)}"
        case click.BadOptionUsage():
            problem = "does not take a value" if "does not take" in error.message else "requires a value"
            return f"flag {printable(error.option_name)} {problem}"
        case _:
            text = printable(error.format_message().removeprefix("Got ").removesuffix("."))
            return text[:1].lower() + text[1:]


def _did_you_mean(similar: list[str]) -> str:
    """Suggest the first of `similar`, which click sorts by similarity."""
    return f" (did you mean {similar[0]}?)" if similar else ""
