"""Puts `git_wrapper.sh` on the PATH of the node's `go` runs, so that several cost the Git host as much as one.

A `go` process lists a repository's refs once, and fetches its whole history at most once. The node starts a process
for each request, so the script remembers both steps for as long as the client's command runs. It passes every
command line that it does not know to Git unchanged. Without it, as on Windows, each run repeats those steps.

The script also saves a round trip in each shallow fetch, which makes up for starting the processes. It keeps a
lasting clone from answering with a tag that the host has moved, and reports each `Event` that `go` does not.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import sys
from enum import StrEnum
from importlib import resources
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

# Read at once, because an upgrade may replace the file while the node is running.
_SCRIPT: Final = resources.files("p2pmods.sources.upstream.vcs").joinpath("git_wrapper.sh").read_text()
_DIVERTED_REFS: Final = "diverted-refs"
_TAG_LINE: Final = re.compile(r"^([0-9a-f]+)\t(refs/tags/[^\s^]+)(?:\^\{\})?\n", re.MULTILINE)
MAX_REFS_SIZE: Final = 64 << 20  # bytes


class Event(StrEnum):
    """Something that the script or `check_clone` has seen in a run. Its value is the name of a file."""

    DAMAGED = "damaged"  # The clone lacks a file that its commit lists.
    REFUSED = "refused"  # The host has refused the login over HTTP.
    STALE = "stale"  # `go` has used a tag that the host has moved or deleted.
    UNCONFIRMED = "unconfirmed"  # The host has not listed its tags, so `go` may have used those of the clone.


def report_event(directory: Path, event: Event, clone: str) -> None:
    """Record an event as the script does. Raises OSError."""
    (directory / event).write_text(clone)


def take_event(directory: Path, event: Event) -> str:
    """Return the name of the clone in which `event` has happened since the last call, or "" if it has not."""
    file = directory / event
    try:
        clone = file.read_text().strip()
        file.unlink()
    except FileNotFoundError:
        return ""
    return clone


def divert_refs(directory: Path) -> None:
    """Make the script save the host's refs and hide them from `go`, which then fetches nothing. Raises OSError."""
    (directory / _DIVERTED_REFS).touch()


def read_diverted_tags(directory: Path) -> dict[str, str]:
    """Return the commit of each tag that the script has saved, keyed by its ref. Blocks. Raises OSError."""
    with (directory / _DIVERTED_REFS).open("rb") as file:
        listing = file.read(MAX_REFS_SIZE).decode("utf-8", "replace")
    # The line for an annotated tag's commit follows that for the tag object, and so replaces it.
    return {ref: commit for commit, ref in _TAG_LINE.findall(listing)}


def wrap_git(directory: Path, environ: Mapping[str, str], *, memo: Path, follows_host: bool) -> dict[str, str]:
    """Write the script under `directory`, and return the variables that enable it in `environ`. Raises OSError.

    Runs with the same `memo` directory see the same refs. With `follows_host`, a clone answers exactly like a new
    one. Without it, the clone's tags are used if the host fails, as `go` alone uses them.
    """
    path = environ.get("PATH", "")
    if sys.platform == "win32" or os.pathsep in str(directory) or shutil.which("git", path=path) is None:
        return {}
    if not os.access("/bin/sh", os.X_OK):
        return {}
    script = directory / "bin" / "git"
    if not os.access(script, os.X_OK):
        script.parent.mkdir(exist_ok=True)
        script.write_text(_SCRIPT)
        script.chmod(0o700)
    if not os.access(script, os.X_OK):  # The file system is mounted with `noexec`.
        return {}
    memo.mkdir(exist_ok=True)
    return {
        "PATH": f"{script.parent}{os.pathsep}{path}",
        "P2PMODS_GIT_MEMO": str(memo),
        "P2PMODS_GIT_EVENTS": str(directory),
        "P2PMODS_GIT_FOLLOW": "1" if follows_host else "",
        "P2PMODS_GIT_RESTORE": "",
    }


def override_for_go(environ: Mapping[str, str], overrides: Mapping[str, str]) -> dict[str, str]:
    """Return `environ`, in which the script must be enabled, with `overrides` that Git does not see."""
    commands = [
        f"export {name}={shlex.quote(environ[name])}" if name in environ else f"unset {name}"
        for name in overrides
        if not name.startswith("P2PMODS_GIT_")
    ]
    return {**environ, **overrides, "P2PMODS_GIT_RESTORE": "; ".join(commands)}
