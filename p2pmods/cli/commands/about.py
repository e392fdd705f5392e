"""`p2pmods version` and `p2pmods help`, which describe the program itself."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from p2pmods.cli.command_classes import ALL_COMMANDS

if TYPE_CHECKING:
    from collections.abc import Sequence

    from click.shell_completion import CompletionItem


def show_version() -> None:
    """This is the version of the installed program. After an upgrade, a running node keeps its old version until you
    restart it.

    Examples:
      p2pmods version
    """
    from p2pmods import __version__

    click.echo(f"p2pmods {__version__}")


def complete_commands(ctx: click.Context, _param: click.Parameter, incomplete: str) -> list[CompletionItem[str]]:
    """Return the shell completions for a command name."""
    root = ctx.find_root()
    return root.command.shell_complete(root, incomplete)


@click.argument("names", metavar="[COMMAND]", nargs=-1, shell_complete=complete_commands)
@click.option("--all", "everything", is_flag=True, help="List every command.")
def show_help(names: Sequence[str], *, everything: bool) -> None:
    """Without COMMAND, lists the everyday commands. With --all, lists the others too.

    Examples:
      p2pmods help run
      p2pmods help team invite
      p2pmods help --all
    """
    ctx = click.get_current_context().find_root()
    ctx.meta[ALL_COMMANDS] = everything
    for name in names:
        if not isinstance(ctx.command, click.Group):
            ctx.fail(f"`{ctx.command_path}` has no subcommands")
        _, command, _ = ctx.command.resolve_command(ctx, [name])
        assert command is not None  # resolve_command raises for an unknown name.
        ctx = command.context_class(command, info_name=name, parent=ctx)
    click.echo(ctx.get_help())
