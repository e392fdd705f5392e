"""The Git setting that makes Git's errors say what to do in an outage.

`go` fetches private modules with Git and never asks the node, so the node has no response in which to give advice.
But `go` prints Git's messages if Git fails, and only then. Before Git contacts a host, over HTTPS or SSH, it prints a
warning for a remote whose name starts with a slash, and otherwise ignores that remote. So the name can carry a
sentence.

The file lies beside the clones in Go's module cache, which include it. Git skips an included file that is missing,
but fails if it is denied the file. With a relative path, whoever can read a clone can also read the hint, wherever
the cache is moved or mounted. Earlier releases kept the file in the data directory.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.files import read_regular, unlink
from p2pmods.config.state.declared_files import DeclaredFile

if TYPE_CHECKING:
    from pathlib import Path

FILE_NAME: Final = "p2pmods-hint"
OLD_FILE_NAME: Final = DeclaredFile.GIT_HINT.file_name
_START: Final = b'[remote "/ (harmless) hint: '


def hint_content() -> bytes:
    prefix = suggest("run -- CMD").removesuffix(" CMD")
    advice = f"if your Git host is down, try again, or put `{prefix}` before the command"
    # Git prints the name, a dot and the key, which here make the signature "...p2pmods". Git Credential Manager
    # misreads the setting after a key that has no value.
    return _START + f'{_escape_for_git(advice)} .."]\n\tp2pmods = true\n'.encode(errors="replace")


def is_git_hint(file: Path) -> bool:
    with suppress(OSError):
        return read_regular(file, len(_START)) == _START
    return False


def delete_git_hint(file: Path) -> None:
    """Stop the hint in all clones that include `file`. A file with other content is not the node's, and stays."""
    with suppress(OSError):  # A hint that stays is harmless.
        if is_git_hint(file):
            unlink(file)


def _escape_for_git(line: str) -> str:
    """Return a line of text as it is written between quotes in Git's configuration."""
    return line.replace("\\", "\\\\").replace('"', '\\"').replace("\n", " ")
