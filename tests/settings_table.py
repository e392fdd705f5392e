"""Writes the table of settings into docs/reference.md: `python -m tests.settings_table`."""

import re
from pathlib import Path

from p2pmods.config.settings import SETTINGS

PAGE = Path(__file__).parents[1] / "docs" / "reference.md"
HEAD = "| key | flag | environment | default | value |\n| --- | --- | --- | --- | --- |\n"


def row(setting):
    flags = ""
    if (flag := setting.option) is not None:
        twin = "" if flag.metavar else f", `--no-{flag.name[2:]}`"
        flags = f"`{flag.name}`{twin}{' (many)' * flag.is_repeated} "
    return f"| `{setting.key}` | {flags}| `{setting.variable}` | {setting.unset} | {setting.meaning} |\n"


TABLE = HEAD + "".join(map(row, SETTINGS))

if __name__ == "__main__":
    PAGE.write_bytes(re.sub(re.escape(HEAD) + r"(\|.*\n)*", lambda _: TABLE, PAGE.read_text("utf-8")).encode())
