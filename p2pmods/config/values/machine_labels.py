"""Validate and display machine names."""

from __future__ import annotations

import re
from collections import Counter
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError, printable
from p2pmods.base.suggested_commands import suggest

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

MAX_NAME_LENGTH: Final = 63  # characters, the limit for a DNS label
SHORT_ID_LENGTH: Final = 8  # characters of a node ID; enough to distinguish a few thousand nodes
MIN_REVOKED_PREFIX: Final = 4  # characters of an ID that `swarm rotate --without` accepts
_MARKUP: Final = frozenset('<>&"\\')
# Words that already have a meaning in command output and on the dashboard.
_RESERVED_NAMES: Final = ("here", "this machine", "this node", "localhost", "outside", "upstream")
_NODE_ID: Final = re.compile(r"\b[a-z2-7]{52}\b")


def is_machine_name(text: str) -> bool:
    """Return whether `text` is one readable line that a web page or terminal cannot interpret as markup."""
    # This excludes control, bidirectional and other format characters.
    is_line = text == " ".join(text.split()) and text.isprintable()
    return is_line and 0 < len(text) <= MAX_NAME_LENGTH and _MARKUP.isdisjoint(text)


def name_from_hostname(host: str) -> str:
    """Return a machine name derived from a host name without its domain, or "" if it would not be distinctive."""
    label = host.partition(".")[0][:MAX_NAME_LENGTH]
    name = "".join(c if is_machine_name(c) else "-" for c in label).strip("-")
    return "" if name.isdigit() or name.lower() == "localhost" else name


def short_id(node: str) -> str:
    """Return the prefix of a node ID that is shown to users."""
    return node[:SHORT_ID_LENGTH]


def unambiguous_names(names: Mapping[str, str], nodes: Iterable[str], local_name: str = "") -> dict[str, str]:
    """Return unambiguous display names for those of `nodes` that have a name.

    The short ID is appended to any name that could also refer to another of these nodes, to this machine
    (`local_name`) or to the upstream.
    """
    nodes = set(nodes)
    named = {node: names[node] for node in nodes if names.get(node)}
    occurrences = Counter(
        name.casefold() for name in (*named.values(), *map(short_id, nodes), *_RESERVED_NAMES, local_name)
    )
    return {
        node: name if occurrences[name.casefold()] == 1 else node_label(node, names) for node, name in named.items()
    }


def node_label(node: str, names: Mapping[str, str]) -> str:
    """Return a label such as `ada-laptop (ne67g2eu)`, or just the short ID if the node has no name.

    The ID is always included, because names are not authenticated.
    """
    return f"{names[node]} ({short_id(node)})" if names.get(node) else short_id(node)


def matching_members(text: str, *groups: Mapping[str, str], min_prefix: int = SHORT_ID_LENGTH) -> list[str]:
    """Return the IDs that `text` refers to by a prefix, or else by a name in the first of `groups` that has it.

    A machine chooses its own name, so an ID that is as long as those shown to users has priority. A shorter prefix
    may be a mistyped name, or the name of a machine that is no longer in the team.
    """
    wanted = text.strip().casefold()
    by_id = list(dict.fromkeys(node for names in groups for node in names if node.startswith(wanted)))
    if by_id and len(wanted) >= SHORT_ID_LENGTH:
        return by_id
    for names in groups:
        if by_name := [node for node, name in names.items() if wanted and name.casefold() == wanted]:
            return by_name
    return by_id if len(wanted) >= min_prefix else []


def find_member(text: str, *groups: Mapping[str, str], min_prefix: int = SHORT_ID_LENGTH) -> str:
    """Return the one result of `matching_members`. Raises UserError."""
    found = matching_members(text, *groups, min_prefix=min_prefix)
    names = {node: name for group in groups for node, name in group.items()}
    if len(found) > 1:
        labels = ", ".join(sorted(node_label(node, names) for node in found)[:10])
        raise UserError(f"{printable(text)} matches several teammates: {labels}", hint="use the ID instead")
    if not found:
        advice = f"use a name or an ID of at least {min_prefix} characters from `{suggest('team list')}`"
        raise UserError(f"no teammate has the name or ID {printable(text)}", hint=advice)
    return found[0]


def with_names(text: str, names: Mapping[str, str]) -> str:
    """Replace each full node ID in `text` with its `node_label`, if the node's name is known."""
    return _NODE_ID.sub(lambda match: node_label(match[0], names) if names.get(match[0]) else match[0], text)
