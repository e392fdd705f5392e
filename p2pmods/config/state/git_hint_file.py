"""Write and delete DATA/git-hint, the Git setting that makes Git's errors say what to do in an outage.

`go` fetches private modules with Git and never asks the node, so the node has no response in which to give advice.
But `go` prints Git's messages if Git fails, and only then. Git prints a warning for an unknown `core.fsyncMethod` and
otherwise ignores it, so that value can carry a sentence. The clones in Go's module cache include this file, and Git
skips an included file that is missing.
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
_START: Final = b"[core]\n\tfsyncMethod = "


def write_git_hint(data: Path) -> None:
    """Write the file unless it is up to date. Raises OSError."""
    prefix = suggest("run -- CMD").removesuffix(" CMD")
    text = (
        "(harmless; it carries a hint from p2pmods)\n"
        f"hint: if your Git host is down, try again, or put `{prefix}` before the command"
    )
    content = _START + f"{quote_git_value(text)}\n".encode(errors="replace")
    with suppress(OSError):
        if read_regular(data / FILE_NAME, len(content) + 1) == content:
            return
    write_atomic(data / FILE_NAME, content)


def delete_git_hint(data: Path) -> None:
    """Stop the hint in all clones at once. A file of that name with other content is not the node's, and stays."""
    with suppress(OSError):  # A hint that stays is harmless.
        if read_regular(data / FILE_NAME, len(_START)) == _START:
            unlink(data / FILE_NAME)


def quote_git_value(text: str) -> str:
    """Return `text` as a string in Git's configuration syntax."""
    escaped = text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    return f'"{escaped}"'
