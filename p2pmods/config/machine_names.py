"""What a machine may be called, and DATA/names.json: the names by node id that peers told, also in earlier runs."""

from __future__ import annotations

import json
import re
from collections import Counter
from typing import TYPE_CHECKING, Final

from p2pmods.system.files import reading

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from pathlib import Path

FILE_NAME: Final = "names.json"
MAX_NAME: Final = 63  # characters, as of a label in DNS
MAX_FILE: Final = 1 << 20  # bytes: 1024 names, escaped
SHORT: Final = 8  # characters of a node id: enough to tell a few thousand nodes apart
_MARKUP: Final = frozenset('<>&"\\')
_TAKEN: Final = ("here", "this machine", "this node", "localhost", "outside", "upstream")  # in texts and pages
_NODE_ID: Final = re.compile(r"\b[a-z2-7]{52}\b")


def is_machine_name(text: str) -> bool:
    """Whether a person can read it as one line, and a page or a terminal cannot take it for more than text."""
    is_line = text == " ".join(text.split()) and text.isprintable()  # no control, direction or other format character
    return is_line and 0 < len(text) <= MAX_NAME and _MARKUP.isdisjoint(text)


def name_of_host(host: str) -> str:
    """A machine's name made of its host name, without the domain; "" where that tells machines not apart."""
    label = host.partition(".")[0][:MAX_NAME]
    name = "".join(c if is_machine_name(c) else "-" for c in label).strip("-")
    return "" if name.isdigit() or name.lower() == "localhost" else name


def read_names(data: Path) -> dict[str, str]:
    """The names by node id; none when the file is missing or damaged."""
    try:
        with reading(data / FILE_NAME) as file:
            found = json.loads(file.read(MAX_FILE))
        return {node: name for node, name in found.items() if is_machine_name(name)}
    except (OSError, ValueError, AttributeError, TypeError, RecursionError):
        return {}


def short_id(node: str) -> str:
    """The beginning of a node id, for display."""
    return node[:SHORT]


def told_apart(names: Mapping[str, str], nodes: Iterable[str], own: str = "") -> dict[str, str]:
    """The names of those of `nodes` that have one, to be read side by side. `own` is this machine's name.

    The short id follows a name that could also mean another of them, this machine or the upstream.
    """
    nodes = set(nodes)
    named = {node: names[node] for node in nodes if names.get(node)}
    meant = Counter(name.casefold() for name in (*named.values(), *map(short_id, nodes), *_TAKEN, own))
    return {node: name if meant[name.casefold()] == 1 else identified(node, names) for node, name in named.items()}


def identified(node: str, names: Mapping[str, str]) -> str:
    """`ada-laptop (ne67g2eu)`, or the short id alone. The id stays beside a name, as a name proves nothing."""
    return f"{names[node]} ({short_id(node)})" if names.get(node) else short_id(node)


def with_names(text: str, names: Mapping[str, str]) -> str:
    """`text` with each whole node id whose name is known as `identified` has it."""
    return _NODE_ID.sub(lambda found: identified(found[0], names) if names.get(found[0]) else found[0], text)
