"""Rewrite the generated sections of the reference from the code. Run it as `python -m tests.reference_pages`.

A section lies between the lines `<!-- generated: NAME -->` and `<!-- end -->`. SECTIONS maps NAME to its generator.
"""

import re
import textwrap
from pathlib import Path
from unittest.mock import MagicMock

import click

from p2pmods.cli.app import SECTIONS as HELP_SECTIONS
from p2pmods.cli.app import app
from p2pmods.cli.options import SettingOption
from p2pmods.config.settings.settings import SETTINGS
from p2pmods.node.api.metrics import Metrics
from tests.cli.command_tree import ALL_COMMANDS

PAGES = sorted((Path(__file__).parents[1] / "docs" / "reference").glob("*.md"))
GENERATED = re.compile(r"^(<!-- generated: (\w+) -->\n).*?^(?=<!-- end -->$)", re.DOTALL | re.MULTILINE)

# The command to prefer to each one that overlaps with it. A subcommand that is not listed takes its group's entry.
PREFERRED = {
    "start": "`on`",
    "up": "`on`, except on a server",
    "restart": "`config set`, or `stop` and `on`",
    "setup": "`on`, `off`",
    "service": "`on`",
    "service start": "`on`, except in `~/.profile`",
    "service remove": "`off`",
    "service status": "`status`",
    "swarm": "`team`",
    "swarm create": "`team create`",
    "swarm join": "`join`",
    "swarm invite": "`team invite`",
    "swarm rotate": "`team remove`",
    "swarm list": "`team list`",
    "swarm leave": "`team leave`",
}

# The metrics whose descriptions only repeat their names.
SELF_EXPLANATORY = re.compile(
    r"given|received|answered|bucket_upload|disk|access_log|http_responses|tls|sumdb_records|held_bytes|held_files"
    r"|delta|open_connections|requests_total|mesh_offered|projects$"
)


def wrapped(text):
    return textwrap.fill(text, 120, break_long_words=False, break_on_hyphens=False)


def table(headings, rows):
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (headings, ["---"] * len(headings), *rows))


def runnable(path):
    """Yield the path and definition of a command and its subcommands, without the groups that only print help."""
    command = ALL_COMMANDS[path]
    children = getattr(command, "commands", {})
    if not command.hidden and (command.params or not children):
        yield path, command
    for name in children:
        yield from runnable(f"{path} {name}")


def synopsis(path, command):
    """Return a command with its flags and arguments, except for `--data` and `--help`."""
    context = click.Context(command)
    params = command.get_params(context)
    words = [path]
    for option in params:
        if not isinstance(option, click.Option) or isinstance(option, SettingOption) or option.hidden:
            continue
        # A pipe between the choices would end the table's cell.
        value = "" if option.is_flag else " " + re.sub(r"^\[(.*)\]$", r"\1", option.make_metavar(context))
        for name in (max(option.opts, key=len), *option.secondary_opts):
            if name not in ("--data", "--help"):
                words.append(f"[{name}{value.replace('|', '/')}]{'...' * option.multiple}")
    words += [param.make_metavar(context) for param in params if isinstance(param, click.Argument)]
    return f"`{' '.join(words)}`{'†' * any(isinstance(param, SettingOption) for param in params)}"


def command_rows(names):
    """Yield the path, synopsis and summary of these commands and their subcommands."""
    for name in names:
        for path, command in runnable(name):
            yield path, synopsis(path, command), command.get_short_help_str(limit=1000)


def commands():
    listed = {name for names in HELP_SECTIONS.values() for name in names}
    sections = {**HELP_SECTIONS, "Less common tasks": [name for name in app.commands if name not in listed]}
    for title, names in sections.items():
        if rows := [cells for _, *cells in command_rows(name for name in names if name not in PREFERRED)]:
            yield f"### {title}"
            yield table(("Command", "Description"), rows)


def overlapping():
    rows = command_rows(name for name in PREFERRED if name in app.commands)
    yield table(
        ("Command", "Prefer"),
        [(usage, PREFERRED.get(path) or PREFERRED[path.split()[0]]) for path, usage, _ in rows],
    )


def settings():
    for setting in SETTINGS:
        names = [setting.variable]
        if (flag := setting.option) is not None:
            names += [f"{flag.name} {flag.metavar}"] if flag.metavar else [flag.name, f"--no-{flag.name[2:]}"]
        usage = ", ".join(f"`{name}`" for name in names) + " (repeatable)" * bool(flag and flag.is_repeated)
        yield f"### {setting.key}"
        yield wrapped(setting.meaning)
        yield wrapped(f"{usage}. Default: {setting.unset}.")


def metrics():
    """Yield the metrics of a mock node that has every optional component."""
    node = MagicMock()
    node.commands.store.data = Path()
    components = {name: getattr(node, name) for name in Metrics.__dataclass_fields__}
    rows, plain = [], []
    for family in Metrics(**components).collect():
        name = family.name.removeprefix("p2pmods_") + "_total" * (family.type == "counter")
        labels = f"{{{','.join(family._labelnames)}}}" if family._labelnames else ""
        if SELF_EXPLANATORY.match(name):
            plain.append(f"`{name}{labels}`")
        else:
            rows.append((f"`{name}{labels}`", family.documentation))
    yield table(("Metric", "Meaning"), sorted(rows))
    yield wrapped(f"The other metrics are {', '.join(sorted(plain))}.")


SECTIONS = {generator.__name__: generator for generator in (commands, overlapping, settings, metrics)}


def regenerated(text):
    """Return a page with its generated sections up to date."""
    return GENERATED.sub(lambda found: "\n\n".join((found[1].strip(), *SECTIONS[found[2]](), "")), text)


if __name__ == "__main__":
    for page in PAGES:
        page.write_bytes(regenerated(page.read_text("utf-8")).encode())
