"""How `--help` shows commands and settings, and hints for commands that do not exist, such as `start`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import click

from p2pmods.cli.options import SettingOption, setting_options
from p2pmods.errors import printable

if TYPE_CHECKING:
    from collections.abc import Mapping

    from click.shell_completion import CompletionItem

_INSTEAD: Final = {
    **dict.fromkeys(("down", "quit"), "p2pmods stop ends the node"),
    **dict.fromkeys(("start", "serve"), "p2pmods up starts a node"),
}


class NodeCommand(click.Command):
    """Lists the settings of its node under a heading of their own."""

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        if hasattr(self.callback, "takes_settings") and not isinstance(self.params[-1], SettingOption):
            self.params += setting_options()
        return super().get_params(ctx)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for title, is_setting in (("Options", False), ("Node settings", True)):
            options = [one for one in self.get_params(ctx) if isinstance(one, click.Option)]
            rows = [one.get_help_record(ctx) for one in options if isinstance(one, SettingOption) is is_setting]
            if shown := [row for row in rows if row is not None]:
                with formatter.section(title):
                    formatter.write_dl(shown)


class CommandGroup(click.Group):
    """Lists its commands, each with its whole first sentence."""

    command_class = NodeCommand

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.write_commands(formatter, "Commands", self.list_commands(ctx))

    def write_commands(self, formatter: click.HelpFormatter, title: str, names: list[str]) -> None:
        shown = [(name, self.commands[name]) for name in names if not self.commands[name].hidden]
        with formatter.section(title):
            longest = max(map(len, self.commands))  # all sections have the same columns
            formatter.write_dl([(name.ljust(longest), one.get_short_help_str(limit=1000)) for name, one in shown])


class AppGroup(CommandGroup):
    """`p2pmods` itself: its commands in sections, and what to type instead of one that people expect."""

    def __init__(self, *args: Any, sections: Mapping[str, tuple[str, ...]], **more: Any) -> None:
        super().__init__(*args, **more)
        self._sections = sections

    def list_commands(self, ctx: click.Context) -> list[str]:
        """In the order in which they are written."""
        return list(self.commands)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """The commands come first: nobody starts with a flag."""
        self.format_commands(ctx, formatter)
        click.Command.format_options(self, ctx, formatter)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        grouped = {name for names in self._sections.values() for name in names}
        others = [name for name in self.commands if name not in grouped]
        for title, names in self._sections.items():
            present = [name for name in names if name in self.commands]
            self.write_commands(formatter, title, present + others * (title == "Manage"))

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args and args[0] in _INSTEAD:
            ctx.fail(f"there is no command {args[0]}: {_INSTEAD[args[0]]}")
        return super().resolve_command(ctx, args)


class AlarmGroup(CommandGroup):
    """`p2pmods alarms`, for which many will type an id where a command belongs."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args and args[0] not in self.commands:
            ctx.fail(f"{printable(args[0])!r} is neither show nor clear: p2pmods alarms show ID tells of one alarm")
        return super().resolve_command(ctx, args)


def show_help(ctx: click.Context, names: tuple[str, ...]) -> None:
    """Print the help of the command that `names` lead to from the one above `ctx`, as `help swarm join` does."""
    above = ctx.parent
    assert above is not None
    for name in names:
        group = above.command
        if not isinstance(group, click.Group):
            ctx.fail(f"{above.command_path} has no commands")
        _, command, _ = group.resolve_command(above, [name])
        assert command is not None  # else it has complained
        above = command.context_class(command, info_name=name, parent=above)
    click.echo(above.get_help())


def complete_commands(ctx: click.Context, _param: click.Parameter, incomplete: str) -> list[CompletionItem[str]]:
    """Have the shell complete the names of commands."""
    assert ctx.parent is not None
    return ctx.parent.command.shell_complete(ctx.parent, incomplete)
