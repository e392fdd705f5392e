"""Read and change the tokens file, which lists the named tokens of a server's clients.

The file has only the SHA-256 hash of each token. A token is 256 random bits, so it needs no slow hash and no salt.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import re
import secrets
import stat
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any, Final, Literal

from p2pmods.base.errors import UserError
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.files import copy_access, edit_lock, write_atomic
from p2pmods.base.system.state_files import DamagedFile, Invalid, read_json
from p2pmods.config.state.declared_files import DeclaredFile

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

FILE_NAME: Final = DeclaredFile.TOKENS.file_name
PREFIX: Final = "p2pmods_"  # lets people and secret scanners recognize a token
API_TOKEN_NAME: Final = "api_token"  # noqa: S105 - stands for that setting in logs, so no token may have this name
MAX_FILE_SIZE: Final = DeclaredFile.TOKENS.limit
MAX_TOKENS: Final = 10_000
LOCK_TIMEOUT: Final = 30.0  # seconds
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,63}")
_SHA256: Final = re.compile(r"[0-9a-f]{64}")


@dataclass(frozen=True, slots=True)
class Token:
    """One entry of the file. `created` is a Unix time. Raises ValueError if a field is invalid."""

    name: str
    scope: Literal["public", "private"]
    created: int
    sha256: str

    def __post_init__(self) -> None:
        if not _NAME.fullmatch(self.name):
            raise Invalid("a name has 1 to 64 letters, digits and `._@-`, and starts with a letter or digit")
        if self.name == API_TOKEN_NAME or self.name.startswith(PREFIX):
            raise Invalid(f"a name must not be {API_TOKEN_NAME} or start with {PREFIX}")
        if self.scope not in ("public", "private"):
            raise Invalid(f"the scope of {self.name} must be public or private")
        if not _SHA256.fullmatch(self.sha256) or not isinstance(self.created, int):
            raise Invalid(f"the hash or the creation time of {self.name} is invalid")


def tokens_path(data: Path, configured: Path | None) -> Path:
    """Return the tokens file, given the settings `data` and `tokens_file`."""
    return configured or data / FILE_NAME


def new_secret() -> str:
    """Return a new token. It needs no quoting in a URL, a shell or a .netrc file."""
    return PREFIX + secrets.token_hex(32)


def hash_secret(secret: str) -> str:
    return hashlib.sha256(secret.encode()).hexdigest()


def read_tokens(file: Path) -> list[Token]:
    """Return the tokens in `file`, or none if it does not exist. Raises BrokenFile."""
    hint = f"no named token works until you repair it, or delete it and run `{suggest('token create NAME')}`"
    return read_json(file, MAX_FILE_SIZE, _parse, hint=hint) or []


def _parse(table: Any) -> list[Token]:
    tokens = [Token(entry["name"], entry["scope"], entry["created"], entry["sha256"]) for entry in table["tokens"]]
    if not len(tokens) == len({token.name for token in tokens}) == len({token.sha256 for token in tokens}):
        raise Invalid("it lists a token twice")
    return tokens


@contextlib.contextmanager
def editing_tokens(file: Path, on_backup: Callable[[Path], None] | None = None) -> Iterator[list[Token]]:
    """Yield the tokens under a lock, and save the list atomically unless the block raises. Raises UserError.

    With `on_backup`, a damaged file is backed up and has no tokens. Its intact entries do not count, because the
    damage may be an attempt to revoke one, such as a comment around it.
    """
    target = file.resolve()  # Replacing a symbolic link would leave the tokens in its target valid.
    try:
        with edit_lock(target, LOCK_TIMEOUT):
            try:
                tokens = read_tokens(target)
            except DamagedFile as damage:
                if on_backup is None:
                    raise
                tokens = []
                on_backup(damage.back_up())
            yield tokens
            _save(target, tokens)
    except OSError as error:  # This includes the lock's timeout.
        raise UserError(
            f"cannot change {file}: {error.strerror or error}\n"
            "hint: if the file is a mounted Secret, change a copy with --file and update the Secret from it"
        ) from error


def _save(file: Path, tokens: list[Token]) -> None:
    """Replace the file. It keeps its owner and mode, so that the node can still read it after `sudo`."""

    def keep_access(descriptor: int) -> None:
        if file.is_file():
            copy_access(file, descriptor, stat.S_IMODE(file.stat().st_mode) | stat.S_IRUSR)

    content = json.dumps({"tokens": [asdict(token) for token in tokens]}, indent=1)
    write_atomic(file, content.encode(), finish=keep_access)
