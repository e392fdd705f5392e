"""The parts of declarations that several commands share: common flags, the node flags, and helpers for groups."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from click.shell_completion import CompletionItem

Flags = dict[str, Any]
_Function = TypeVar("_Function", bound="Callable[..., Any]")


def _directory(text: str) -> Path:
    """Parse a directory name. Reject "", which `--data "$DIR"` gives if DIR is unset and which Path reads as "."."""
    if not text:
        raise click.BadParameter("the directory name is empty")
    return Path(text)


def complete_files(_ctx: click.Context, _param: click.Parameter, incomplete: str) -> list[CompletionItem[str]]:
    """Tell the shell to complete the names of files and directories."""
    from click.shell_completion import CompletionItem

    return [CompletionItem(incomplete, type="file")]


def with_default(text: str, default: str) -> str:
    """Return the help of a flag whose default is computed later, in the format of click's `show_default`."""
    return f"{text}  [default: {default}]"


_DEFAULT_DATA: Final = {"darwin": "~/Library/Application Support/p2pmods", "win32": r"%LOCALAPPDATA%\p2pmods"}.get(
    sys.platform, "~/.local/share/p2pmods"
)

data_option = click.option(
    "--data",
    metavar="DIR",
    help=with_default("Use this data directory.", f"P2PMODS_DATA, or {_DEFAULT_DATA}"),
    type=_directory,
    shell_complete=complete_files,
)
json_option = click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
public_option = click.option("--public", is_flag=True, help="Also share public modules with nodes outside the team.")
build_cache_option = click.option(
    "--build-cache/--no-build-cache",
    default=False,
    help=with_default(
        "Share compiled packages with the team. This trusts teammates to run code as you, and adds -trimpath to "
        "GOFLAGS.",
        "no",
    ),
)
yes_option = click.option("-y", "--yes", "skip_confirmation", is_flag=True, help="Do not ask for confirmation.")
TEAM_HELP: Final = with_default("Use this team.", "the only one that this machine is in")
team_option = click.option("--team", "name", metavar="NAME", help=TEAM_HELP)
patterns_option = click.option(
    "--private",
    "patterns",
    metavar="LIST",
    help=with_default("Share the private modules that match these patterns; '' shares none.", "your GOPRIVATE"),
)


class SettingOption(click.Option):
    """The flag for one setting of the node that a command starts."""


def setting_options() -> Iterator[SettingOption]:
    """Yield the flag of every setting except `--data`.

    They are created only for the command that is used, to keep `p2pmods --help` fast.
    """
    from p2pmods.config.settings.settings import SETTINGS

    for setting in SETTINGS:
        if (flag := setting.option) is not None and setting.key != "data":
            yield SettingOption(
                [flag.name if flag.metavar else f"{flag.name}/--no-{flag.name[2:]}", setting.key],
                default=None,
                metavar=flag.metavar or None,
                help=with_default(flag.help, flag.default),
                multiple=flag.is_repeated,
                shell_complete=complete_files if setting.is_path else None,
            )


def with_settings(function: _Function) -> _Function:
    """Give a command the flags of all settings. Its function receives them as the parameter `flags`.

    `flags` maps each setting's key to the given value, or None, as `load_config` expects. A flag that the command
    defines itself, such as `init --private`, takes the place of the setting's flag.
    """
    vars(function)["takes_settings"] = True
    return data_option(function)


def pop_settings(params: dict[str, Any]) -> Flags:
    """Remove the values of the settings from a command's parsed parameters, and return them."""
    data = params.pop("data")
    flags: Flags = {"data": None if data is None else str(data)}
    for option in setting_options():
        value = params.pop(option.name, None)
        flags[option.name] = (list(value or ()) or None) if option.multiple else value
    return flags


def has_subcommand(**values: object) -> bool:
    """Return whether a subcommand follows the running group. If so, `values` become the defaults of its flags."""
    ctx = click.get_current_context()
    if ctx.invoked_subcommand is None:
        return False
    ctx.default_map = {ctx.invoked_subcommand: values}
    return True


def print_group_help() -> None:
    """Print the help of the running group, unless a subcommand follows it."""
    if not has_subcommand():
        click.echo(click.get_current_context().get_help())
