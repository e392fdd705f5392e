"""DATA/rosters/document-NAME.json, in which a node saves the signed document of a team that has an administrator.

The file also has what follows from the document for this machine, so that a command can apply the policy without
verifying any signature.
"""

from __future__ import annotations

import base64
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from p2pmods.config.joined_swarms import TEAM_DIRECTORY
from p2pmods.config.secret_files import write_private_json
from p2pmods.policy.team_policy import TeamPolicy, parse_policy
from p2pmods.system.state_files import BrokenFile, read_json

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from p2pmods.config.joined_swarms import PrivateSwarm

DIRECTORY: Final = TEAM_DIRECTORY
MAX_FILE_SIZE: Final = 16 << 20  # bytes


@dataclass(frozen=True, slots=True)
class SavedPolicy:
    """A policy that this release can parse, and a description of who set it. Raises ValueError."""

    text: str
    author: str

    def __post_init__(self) -> None:
        parse_policy(self.text)


@dataclass(frozen=True, slots=True)
class SavedDocument:
    """The encoded `entries` of the team `name`, and the `secret` that they name, if this node has it.

    All of the `policies` apply. There are several if administrators have set them concurrently, and `text` then
    combines them, for display and for older releases. `removed` has the keys whose signatures no longer count.
    """

    name: str
    team_id: bytes
    entries: bytes = field(repr=False)
    secret: bytes | None = field(repr=False)
    text: str
    policies: tuple[SavedPolicy, ...]
    removed: frozenset[str]

    @property
    def policy(self) -> TeamPolicy:
        return parse_policy(self.text)

    @property
    def author(self) -> str:
        return " and ".join(dict.fromkeys(item.author for item in self.policies))

    @property
    def applied(self) -> list[tuple[TeamPolicy, str]]:
        """Each of the policies, and where it comes from, for messages."""
        source = f"the policy of team {self.name}, set by"
        return [(parse_policy(item.text), f"{source} {item.author}") for item in self.policies]

    def write(self, data: Path) -> None:
        """Save the document, readable only by its owner. Raises OSError."""
        table: dict[str, object] = {
            "id": self.team_id.hex(),
            "secret": None if self.secret is None else self.secret.hex(),
            "policy": self.text,
            "author": self.author,
            "removed": sorted(self.removed),
            "entries": base64.b64encode(self.entries).decode(),
        }
        if len(self.policies) > 1:
            table["policies"] = [[item.text, item.author] for item in self.policies]
        (data / DIRECTORY).mkdir(mode=0o700, exist_ok=True)
        write_private_json(document_path(data, self.name), table)


def document_path(data: Path, name: str) -> Path:
    return data / DIRECTORY / f"document-{name}.json"


def read_document(data: Path, team: PrivateSwarm) -> SavedDocument | None:
    """Return the document of `team`, or None if the node has none. Raises BrokenFile."""

    def parse(saved: Any) -> SavedDocument | None:
        if (team_id := bytes.fromhex(saved["id"])) != team.team_id:
            return None
        secret = None if saved["secret"] is None else bytes.fromhex(saved["secret"])
        entries, removed = base64.b64decode(saved["entries"]), frozenset(map(str, saved["removed"]))
        combined = SavedPolicy(saved["policy"], str(saved["author"]))
        policies = tuple(SavedPolicy(text, str(author)) for text, author in saved.get("policies", ()))
        if not policies and combined.author:
            policies = (combined,)
        return SavedDocument(team.name, team_id, entries, secret, combined.text, policies, removed)

    hint = "start the node while a teammate is online, and it gets a new copy"
    return read_json(document_path(data, team.name), MAX_FILE_SIZE, parse, hint=hint) if team.team_id else None


def read_documents(data: Path, teams: Iterable[PrivateSwarm]) -> dict[str, SavedDocument]:
    """Return the documents of `teams` by name. A broken one is left out, and `status` reports it as missing."""
    documents = {}
    for team in teams:
        try:
            if (saved := read_document(data, team)) is not None:
                documents[team.name] = saved
        except BrokenFile:
            continue
    return documents
