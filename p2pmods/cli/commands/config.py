"""`p2pmods config`: show the effective settings and where each value came from."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.cli.client.load_settings import load_settings
from p2pmods.cli.terminal.output import echo, echo_json, table
from p2pmods.errors import printable

if TYPE_CHECKING:
    from collections.abc import Mapping


def show(flags: Mapping[str, object], *, as_json: bool) -> None:
    """Print all settings as a table, or as JSON of the form {key: {value, origin}}. Secrets are hidden."""
    config = load_settings(flags)
    settings = config.to_json()
    if as_json:
        echo_json(settings)
        return
    rows = [(key, f"{printable(entry['value'], 1000) or '-'} ({entry['origin']})") for key, entry in settings.items()]
    for line in table(rows):
        echo(printable(line, 2000))
