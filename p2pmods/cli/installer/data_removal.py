"""Decide what `uninstall` deletes from a data directory that also has files which p2pmods did not create.

Names such as `tmp`, `modules` and `config.toml` could be the user's, so they count as p2pmods's only in a directory
that it once had to itself. The first matching row wins.

| The directory                               | What is deleted                        |
| is a link, or was never used by p2pmods     | nothing                                |
| has nothing else but backup tools' markers  | the directory                          |
| was p2pmods's alone before other files came | everything that p2pmods creates        |
| had other files from the start              | p2pmods's keys, secrets and tokens     |
"""

from __future__ import annotations

import re
import shutil
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from p2pmods.base.errors import UserError
from p2pmods.base.system.files import fallback_directory, is_private_directory
from p2pmods.cli.client.parallel_nodes import parallel_nodes
from p2pmods.config.state.declared_files import DeclaredFile, known_names
from p2pmods.config.state.joined_swarms import read_joined_swarms
from p2pmods.store.datadir import fs
from p2pmods.store.datadir.identity_file import saved_node_id
from p2pmods.store.datadir.lifecycle import delete, is_locked, significant_names

_KNOWN_NAMES: Final = known_names()
# A data directory accepts any name that starts with `index.`, but p2pmods creates only a few of them.
_OTHER_INDEX: Final = re.compile(r"index\.(?!sqlite|behind$|has-).*")
_FILES_WITH_SECRETS: Final = (
    DeclaredFile.IDENTITY,
    DeclaredFile.SWARMS,
    DeclaredFile.TOKENS,
    DeclaredFile.PUBLISH,
    DeclaredFile.NODE,
    DeclaredFile.NODE_COPY,
)


@dataclass(frozen=True, slots=True)
class UsedDirectory:
    """A directory that p2pmods has used. It `is_dedicated` if p2pmods once had it to itself."""

    path: Path
    is_dedicated: bool

    @staticmethod
    def at(path: Path) -> UsedDirectory | None:
        """Return None unless the contents of a file, and not only its name, show that p2pmods has used `path`."""
        if path.is_symlink():
            return None
        is_marked = _has_own_gitignore(path)
        has_secrets = any((path / declared.file_name).exists() for declared in _FILES_WITH_SECRETS)
        is_used = (is_marked and has_secrets) or saved_node_id(path) is not None or _has_team(path)
        return UsedDirectory(path, is_marked or not _foreign_names(path)) if is_used else None

    def kept_names(self) -> list[str]:
        """Return the names that `delete` leaves, apart from clutter. Raises OSError."""
        names = significant_names(self.path)
        return [name for name in names if not self._is_deleted(name)]

    def delete(self, *, keep: str) -> None:
        """Delete p2pmods's files, except for the one named `keep`. Raises UserError, StoreInUse or OSError."""
        if not self.kept_names():
            delete(self.path, keep=keep)
            return
        if is_locked(self.path) or parallel_nodes(self.path):
            raise UserError(f"a node is still running on {self.path}")
        own = [path for path in self.path.iterdir() if self._is_deleted(path.name) and path.name != keep]
        if self.is_dedicated:  # An editor's backup of the settings may have secrets too.
            significant = significant_names(self.path)
            own += [path for path in self.path.glob("*config.toml*") if path.name not in significant]
        if is_private_directory(fallback := fallback_directory(self.path)):
            own.append(fallback)
        remaining = [path for path in own if not fs.remove(path)]
        for path in remaining:
            fs.remove_tree(path)
        for path in filter(lambda path: path.exists(), remaining):  # Try again, to report why it failed.
            shutil.rmtree(path) if path.is_dir() else path.unlink()

    def _is_deleted(self, name: str) -> bool:
        has_secret = any(declared.file_name in name for declared in _FILES_WITH_SECRETS)  # Backups have them too.
        return _is_own_name(name) and (self.is_dedicated or has_secret)


def _is_own_name(name: str) -> bool:
    return _KNOWN_NAMES.fullmatch(name) is not None and _OTHER_INDEX.fullmatch(name) is None


def _foreign_names(path: Path) -> list[str]:
    return [name for name in significant_names(path) if not _is_own_name(name)]


def _has_team(path: Path) -> bool:
    with suppress(UserError):
        return bool(read_joined_swarms(path))
    return False


def _has_own_gitignore(path: Path) -> bool:
    """Return whether `path` has the file that p2pmods writes only into a directory without other files."""
    if (path / ".git").exists() or path == Path.home():  # People ignore everything there too.
        return False
    if not is_private_directory(path):  # A node closes its own directory to other users.
        return False
    gitignore = path / DeclaredFile.GITIGNORE.file_name
    if gitignore.is_symlink():  # A node writes a regular file.
        return False
    with suppress(OSError), fs.stream_regular(gitignore) as file:
        return file.read(16).strip() == b"*"
    return False
