"""Write and delete DATA/git-hint, the Git setting that makes Git's errors say what to do in an outage.

`go` fetches private modules with Git and never asks the node, so the node has no response in which to give advice.
But `go` prints Git's messages if Git fails, and only then. Before Git contacts a host, over HTTPS or SSH, it prints a
warning for a remote whose name starts with a slash, and otherwise ignores that remote. So the name can carry a
sentence. The clones in Go's module cache include this file, and Git skips an included file that is missing.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.files import read_regular, unlink, write_atomic
from p2pmods.config.state.declared_files import DeclaredFile

if TYPE_CHECKING:
    from pathlib import Path

FILE_NAME: Final = DeclaredFile.GIT_HINT.file_name
_START: Final = b'[remote "/ (harmless) hint: '


def write_git_hint(data: Path) -> None:
    """Write the file unless it is up to date. Raises OSError."""
    prefix = suggest("run -- CMD").removesuffix(" CMD")
    advice = f"if your Git host is down, try again, or put `{prefix}` before the command"
    # Git prints the name, a dot and the key, which here make the signature "...p2pmods".
    content = _START + f'{escape_for_git(advice)} .."]\n\tp2pmods\n'.encode(errors="replace")
    with suppress(OSError):
        if read_regular(data / FILE_NAME, len(content) + 1) == content:
            return
    write_atomic(data / FILE_NAME, content)


def delete_git_hint(data: Path) -> None:
    """Stop the hint in all clones at once. A file of that name with other content is not the node's, and stays."""
    with suppress(OSError):  # A hint that stays is harmless.
        if read_regular(data / FILE_NAME, len(_START)) == _START:
            unlink(data / FILE_NAME)


def escape_for_git(line: str) -> str:
    """Return a line of text as it is written between quotes in Git's configuration."""
    return line.replace("\\", "\\\\").replace('"', '\\"')
