"""The version of p2pmods, which is derived from the commit so that no tag or manual change is needed.

A version looks like `0.1.20261226072154+g51da7b7c01`: the series, the commit time in UTC, and the start of the commit
hash. It follows PEP 440, later commits sort higher, and it fits the 32 characters that peers accept. A commit count
would not work, because shallow clones and archives have no history.

The build imports this module before any dependency is installed, so it must not import one.
"""

from __future__ import annotations

import os
import re
import time
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from p2pmods.system.programs import invocation  # The build can import the package only while it loads this module.

SERIES: Final = "0.1"
STAMP_FILE: Final = "VERSION"  # The build writes it into the package.
ARCHIVE_FILE: Final = ".git_archival.txt"  # `git archive` fills it in; see .gitattributes.
GIT_TIMEOUT: Final = 10.0  # seconds
_COMMIT: Final = re.compile(r"([0-9]{1,10}) ([0-9a-f]{10})[0-9a-f]+")
_RELEASE: Final = re.compile(r"([0-9]{1,9})\.([0-9]{1,9})\.([0-9]{1,14})")


@cache
def installed_version() -> str:
    """Return the version of this program. A process keeps its first result, even if it is upgraded while it runs."""
    return find_version(Path(__file__).parent)


def find_version(package: Path) -> str:
    """Return the version of the package in this directory.

    The sources are tried in this order: the Git checkout, the build's stamp, the `git archive` stamp, and a hash of
    the files. The checkout comes first so that an editable install follows new commits.
    """
    return (
        _version_of_commit(_read_head(package.parent))
        or _read_line(package / STAMP_FILE)
        or _version_of_commit(_read_line(package.parent / ARCHIVE_FILE))
        or _version_of_files(package)
    )


def is_older(version: str, other: str) -> bool:
    """Return whether `version` is known to be older than `other`.

    Returns False if either is malformed or is a `+src` version, which has no commit time.
    """
    first, second = _RELEASE.match(version), _RELEASE.match(other)
    if first is None or second is None or "+src" in version + other:
        return False
    return tuple(map(int, first.groups())) < tuple(map(int, second.groups()))


def _version_of_commit(line: str) -> str | None:
    """Convert `UNIX_TIME HASH` to a version. Return None for any other text."""
    found = _COMMIT.fullmatch(line)
    if found is None:
        return None
    return f"{SERIES}.{time.strftime('%Y%m%d%H%M%S', time.gmtime(int(found[1])))}+g{found[2]}"


def _read_head(root: Path) -> str:
    """Return `UNIX_TIME HASH` of the checked-out commit, or "" if `root` is not a checkout of this project."""
    if not (root / ARCHIVE_FILE).is_file() or not (root / ".git").exists():
        return ""
    import subprocess

    # Inside a Git hook, GIT_* variables describe another repository.
    environ = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    with suppress(OSError, subprocess.SubprocessError):
        command = ["git", f"--git-dir={root / '.git'}", "rev-list", "--timestamp", "--max-count=1", "HEAD", "--"]
        done = subprocess.run(
            invocation(command, environ),
            env=environ,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=GIT_TIMEOUT,
            check=True,
        )
        return done.stdout.decode("ascii", "replace").strip()
    return ""


def _read_line(file: Path) -> str:
    try:
        return file.read_text("ascii", "replace").strip()
    except OSError:
        return ""


def _version_of_files(package: Path) -> str:
    """Identify a plain copy of the sources by its content, because its commit is unknown."""
    import hashlib

    digest = hashlib.sha256()
    files = [package.parent / "pyproject.toml", *package.rglob("*.py"), *package.glob("api/static/*")]
    for name, file in sorted((file.relative_to(package.parent).as_posix(), file) for file in files):
        with suppress(OSError):
            digest.update(os.fsencode(name) + hashlib.sha256(file.read_bytes()).digest())
    return f"{SERIES}.0+src{digest.hexdigest()[:12]}"
