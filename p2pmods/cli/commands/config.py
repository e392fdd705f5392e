"""`p2pmods config`: the settings in force, and where each value came from."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.cli.client.context import load
from p2pmods.cli.terminal.output import say, say_json, table
from p2pmods.errors import printable

if TYPE_CHECKING:
    from collections.abc import Mapping


def show(flags: Mapping[str, object], *, as_json: bool) -> None:
    """Print all settings as a table, or as JSON {key: {value, origin}}. Values of secrets are hidden."""
    config = load(flags)
    shown = config.to_json()
    if as_json:
        say_json(shown)
        return
    rows = [(key, f"{printable(one['value'], 1000) or '-'} ({one['origin']})") for key, one in shown.items()]
    for line in table(rows):
        say(printable(line, 2000))
