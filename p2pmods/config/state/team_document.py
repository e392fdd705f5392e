"""DATA/rosters/document-NAME.json, in which a node saves the signed document of a team that has an administrator.

The file also has what follows from the document for this machine, so that a command can apply the policy without
verifying any signature. policy-NAME.bak has a copy of that part, which applies if the document is lost or damaged.
"""

from __future__ import annotations

import base64
import hashlib
import json
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final

from p2pmods.base.errors import problem_of
from p2pmods.base.system.state_files import BrokenFile, read_json
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.joined_swarms import TEAM_DIRECTORY
from p2pmods.config.state.secret_files import write_private_json
from p2pmods.config.values.team_policy import TeamPolicy, parse_policy

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from p2pmods.config.state.joined_swarms import PrivateSwarm

DIRECTORY: Final = TEAM_DIRECTORY
MAX_FILE_SIZE: Final = DeclaredFile.TEAM_DOCUMENT.limit
_UNUSABLE: Final = "the saved policy is damaged, or is from a newer release"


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

    Without `policies`, the team's policy is unknown. `problem` says why they may not be the team's latest.
    """

    name: str
    team_id: bytes
    entries: bytes = field(repr=False)
    secret: bytes | None = field(repr=False)
    text: str = ""
    policies: tuple[SavedPolicy, ...] = ()
    removed: frozenset[str] = frozenset()
    problem: str = ""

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
            "policy": self.text,
            "author": self.author,
            "removed": sorted(self.removed),
            "checksum": _checksum(self.text, self.policies),
        }
        if len(self.policies) > 1:
            table["policies"] = [[item.text, item.author] for item in self.policies]
        secret = None if self.secret is None else self.secret.hex()
        rest = {"problem": self.problem, "secret": secret, "entries": base64.b64encode(self.entries).decode()}
        (data / DIRECTORY).mkdir(mode=0o700, exist_ok=True)
        write_private_json(document_path(data, self.name), table | rest)
        if self.policies:
            with suppress(OSError):  # The next change, or the next start, tries again.
                write_private_json(policy_copy_path(data, self.name), table)


def _checksum(text: str, policies: Iterable[SavedPolicy]) -> str:
    return hashlib.sha256(json.dumps([text, *(item.text for item in policies)]).encode()).hexdigest()


def _with_policy(document: SavedDocument, table: Any) -> SavedDocument:
    """Return `document` with the policy in a file's `table`, or with a `problem` if that part is unusable."""
    try:
        combined = SavedPolicy(table["policy"], str(table["author"]))
        policies = tuple(SavedPolicy(text, str(author)) for text, author in table.get("policies", ()))
        if not policies and combined.author:
            policies = (combined,)
        removed = frozenset(map(str, table["removed"]))
    except (ValueError, LookupError, TypeError, AttributeError):
        return replace(document, problem=_UNUSABLE)
    if table.get("checksum") not in (None, _checksum(combined.text, policies)):  # Earlier releases wrote none.
        return replace(document, problem=_UNUSABLE)
    problem = str(table.get("problem", ""))
    return replace(document, text=combined.text, policies=policies, removed=removed, problem=problem)


def document_path(data: Path, name: str) -> Path:
    return data / DeclaredFile.TEAM_DOCUMENT.file_name.format(name)


def policy_copy_path(data: Path, name: str) -> Path:
    """The name must not end in `.json`, or a release that leaves the file behind would take it for another team's."""
    return data / DeclaredFile.TEAM_POLICY.file_name.format(name)


def read_policy_copy(data: Path, name: str) -> SavedDocument | None:
    """Return the last good policy of the team `name`, as a document without entries, or None."""

    def parse(table: Any) -> SavedDocument:
        return _with_policy(SavedDocument(name, bytes.fromhex(table["id"]), b"", None), table)

    try:
        copy = read_json(policy_copy_path(data, name), DeclaredFile.TEAM_POLICY.limit, parse)
    except BrokenFile:
        return None
    return copy if copy is not None and copy.policies else None


def with_policy_copies(data: Path, documents: Iterable[SavedDocument]) -> list[SavedDocument]:
    """Add the last good policy of every other team, for a machine whose list of teams is broken."""
    found = {saved.name: saved for saved in documents}
    with suppress(OSError):
        for path in sorted((data / DIRECTORY).glob("policy-*.bak")):
            if (copy := read_policy_copy(data, path.stem.partition("-")[2])) is not None:
                found.setdefault(copy.name, copy)
    return list(found.values())


def read_document(data: Path, team: PrivateSwarm) -> SavedDocument | None:
    """Return the document of `team`, with the last good policy if its own is lost, or None if it never arrived."""

    def parse(table: Any) -> SavedDocument | None:
        if bytes.fromhex(table["id"]) != team.team_id:
            return None
        secret = None if table["secret"] is None else bytes.fromhex(table["secret"])
        return _with_policy(SavedDocument(team.name, team.team_id, base64.b64decode(table["entries"]), secret), table)

    if not team.team_id:
        return None
    path = document_path(data, team.name)
    try:
        saved = read_json(path, MAX_FILE_SIZE, parse)
    except BrokenFile as error:
        saved = SavedDocument(team.name, team.team_id, b"", None, problem=problem_of(error).text)
    if saved is not None and saved.policies:
        return saved
    if (copy := read_policy_copy(data, team.name)) is None or copy.team_id != team.team_id:
        return saved
    if saved is None:
        return replace(copy, problem=f"{path} is missing")
    return replace(copy, entries=saved.entries, secret=saved.secret, problem=saved.problem)


def read_documents(data: Path, teams: Iterable[PrivateSwarm]) -> dict[str, SavedDocument]:
    """Return the documents of `teams` by name."""
    return {team.name: saved for team in teams if (saved := read_document(data, team)) is not None}
