"""Flags that several commands share, and the settings flags as one argument."""

from __future__ import annotations

import functools
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from click.shell_completion import CompletionItem

Flags = dict[str, Any]


def _directory(text: str) -> Path:
    """Refuse "", which Path takes for the current directory: `--data "$DIR"` with an unset DIR."""
    if not text:
        raise click.BadParameter("it is empty; allowed: a directory")
    return Path(text)


def complete_files(_ctx: click.Context, _param: click.Parameter, incomplete: str) -> list[CompletionItem[str]]:
    """Have the shell complete the names of files and directories."""
    from click.shell_completion import CompletionItem

    return [CompletionItem(incomplete, type="file")]


data_option = click.option(
    "--data",
    metavar="DIR",
    help="The node's data directory (or P2PMODS_DATA).",
    type=_directory,
    shell_complete=complete_files,
)
json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")


class SettingOption(click.Option):
    """A setting of the node that a command starts."""


def setting_options() -> Iterator[SettingOption]:
    """Those beside `--data`. They are made only for a command that is used: `p2pmods --help` has to be quick."""
    from p2pmods.config.settings import SETTINGS

    for setting in SETTINGS:
        if (flag := setting.option) is not None and setting.key != "data":
            yield SettingOption(
                [flag.name if flag.metavar else f"{flag.name}/--no-{flag.name[2:]}", setting.key],
                default=None,
                metavar=flag.metavar or None,
                help=flag.help,
                multiple=flag.is_repeated,
                shell_complete=complete_files if setting.is_path else None,
            )


def with_settings(command: Callable[..., Any]) -> Callable[..., Any]:
    """Have NodeCommand add the flags of all settings to `command`, which gets them as the parameter `flags`.

    `flags` maps each setting's key to the given value, or None, as `load_config` expects.
    """

    @functools.wraps(command)
    def wrapper(data: Path | None, **given: Any) -> Any:
        flags: dict[str, object] = {"data": None if data is None else str(data)}
        for option in setting_options():
            value = given.pop(option.name)
            flags[option.name] = (list(value) or None) if option.multiple else value
        return command(flags=flags, **given)

    vars(wrapper)["takes_settings"] = True
    return data_option(wrapper)
