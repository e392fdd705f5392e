"""Read and write DATA/setup.json, which records the GOPROXY that `p2pmods setup` found and the one it wrote."""

from __future__ import annotations

import secrets
from dataclasses import asdict, dataclass
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.base.system.file_watch import Reloading
from p2pmods.base.system.state_files import read_json
from p2pmods.config.state.broken_files import read_or_tolerate
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.secret_files import write_data_file

if TYPE_CHECKING:
    from pathlib import Path

FILE_NAME: Final = DeclaredFile.SETUP.file_name
MAX_FILE_SIZE: Final = DeclaredFile.SETUP.limit
TOKEN_PATTERN: Final = "[0-9a-f]{32}"  # noqa: S105  # the regular expression for a result of `new_strict_token`


class PrivateVia(StrEnum):
    """The route by which `go` gets the private modules that a team shares."""

    GIT = "git"
    NODE = "node"


@dataclass(frozen=True, slots=True)
class SetupRecord:
    """The changes that `p2pmods setup` made to Go's settings. The field names are JSON keys.

    `node` is this node's URL, and `written` is the new GOPROXY. `before` is the old GOPROXY in Go's env file, or
    None. `upstream` is the GOPROXY that was effective, without this node. `token` is the path token that `setup
    --strict` creates.

    `private_via` is None until the user or a setup has decided on a route. A strict setup without it is from an
    earlier release, and also sends the private paths that no team shares to the node.
    """

    node: str
    written: str
    before: str | None
    upstream: str
    token: str | None
    team_patterns: str = ""  # Joining a team had added these to GOPRIVATE before the setup, so an undo keeps them.
    strict_for_teams: bool = False  # `init` or `join` chose strict mode, so it ends when no team needs it.
    private_via: PrivateVia | None = None

    @property
    def strict(self) -> bool:
        """Whether the node is the `go` command's only proxy."""
        return self.token is not None


def read_setup_record(data: Path) -> SetupRecord | None:
    """Like `require_intact_record`, but a command that tolerates a broken record gets None."""
    return read_or_tolerate(require_intact_record, data)


def require_intact_record(data: Path) -> SetupRecord | None:
    """Return the record, or None if setup was never run or was undone. Raises BrokenFile."""
    hint = "restore GOPROXY with `go env -w`, then delete the file"
    return read_json(data / FILE_NAME, MAX_FILE_SIZE, parse_setup_record, hint=hint)


def parse_setup_record(table: dict[str, object]) -> SetupRecord:
    """Return the record in a JSON object. Raises KeyError, TypeError and ValueError."""
    before, token = table["before"], table["token"]
    if not (before is None or isinstance(before, str)) or not (token is None or isinstance(token, str)):
        raise TypeError("before and token must be strings or null")
    node, written, upstream = (str(table[name]) for name in ("node", "written", "upstream"))
    patterns, is_for_teams = str(table.get("team_patterns", "")), table.get("strict_for_teams") is True
    route = table.get("private_via")
    private_via = None if route is None else PrivateVia(str(route))
    return SetupRecord(node, written, before, upstream, token, patterns, is_for_teams, private_via)


def write_setup_record(data: Path, record: SetupRecord) -> None:
    """Write the record with mode 0600, because it may contain a token. Raises UserError if that fails."""
    write_data_file(data, FILE_NAME, asdict(record))


def delete_setup_record(data: Path) -> None:
    """Delete the record, if there is one."""
    (data / FILE_NAME).unlink(missing_ok=True)


def new_strict_token() -> str:
    return secrets.token_hex(16)


def strict_token(data: Path) -> str | None:
    """Return the path token that `setup --strict` recorded, or None if there is none or the record is corrupt."""
    try:
        record = read_setup_record(data)
    except UserError:
        return None
    return record.token if record else None


class StrictToken:
    """The `strict_token` of a running node, which needs it for every request and must notice a new setup at once."""

    def __init__(self, data: Path) -> None:
        self._token = Reloading([data / FILE_NAME], partial(self._load, data), fallback="", interval=0)

    def current(self) -> str | None:
        self._token.refresh()
        if self._token.problem is not None:
            return None
        return self._token.value or None

    @staticmethod
    def _load(data: Path) -> str:
        record = require_intact_record(data)
        return record.token if record and record.token else ""
