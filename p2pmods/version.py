"""The version of p2pmods, which is derived from the commit and its tags.

A commit has a version such as `0.2.0.20270115080000+g51da7b7c01`: LAST_RELEASE, the commit time in UTC, and the start
of the commit hash. This follows PEP 440 and sorts between that release and the next. A commit count would not work,
because shallow clones and archives have no history.

A release needs no tag. If its first commit has one, such as `v0.3.0`, that commit has the plain version `0.3.0`.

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

from p2pmods.base.system.programs import (
    run_captured,  # The build can import the package only while it loads this module.
)

LAST_RELEASE: Final = "0.2.0"  # the first heading in CHANGELOG.md
MAX_LENGTH: Final = 32  # characters that peers accept
STAMP_FILE: Final = "VERSION"  # The build writes it into the package.
ARCHIVE_FILE: Final = ".git_archival.txt"  # `git archive` fills it in; see .gitattributes.
GIT_TIMEOUT: Final = 10.0  # seconds
_RELEASE_TAGS: Final = "--match=v[0-9]*.[0-9]*.[0-9]*", "--exclude=v*[!0-9.]*"  # ARCHIVE_FILE has the same patterns.
# A commit's time and hash. Then the last release and the number of commits since, as `git describe` prints them.
_COMMIT: Final = re.compile(
    r"(?P<time>[0-9]{1,10}) (?P<hash>[0-9a-f]{10})[0-9a-f]+"
    r"( v(?P<release>[0-9]{1,3}(\.[0-9]{1,3}){2})(?P<since>-[0-9]+-g[0-9a-f]+)?| .*)?"
)
_NUMBERS: Final = re.compile(r"[0-9]{1,14}(\.[0-9]{1,14}){1,3}")
_UNRELEASED: Final = re.compile(r"(?P<release>[0-9.]+)\.([0-9]{14}\+g|0\+)(?P<id>[0-9a-z]{1,7})[0-9a-f]*")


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
    first, second = _numbers(version), _numbers(other)
    return bool(first) and first < second


def short_version(version: str) -> str:
    """Return the form for tables, such as `0.2.0` for a release or `0.2.0+51da7b7` for a later commit."""
    found = _UNRELEASED.fullmatch(version)
    return version if found is None else f"{found['release']}+{found['id']}"


def _numbers(version: str) -> tuple[int, ...]:
    """Return the numbers by which a version sorts, or none if its place is unknown."""
    found = _NUMBERS.match(version)
    return () if found is None or "+src" in version else tuple(map(int, found[0].split(".")))


def _version_of_commit(line: str) -> str | None:
    """Convert a line that matches _COMMIT to a version. Return None for any other text."""
    found = _COMMIT.fullmatch(line)
    if found is None:
        return None
    if found["release"] and not found["since"]:
        return found["release"]
    release = max(LAST_RELEASE, found["release"] or "", key=_numbers)
    committed = time.strftime("%Y%m%d%H%M%S", time.gmtime(int(found["time"])))
    return f"{release}.{committed}+g{found['hash']}"[:MAX_LENGTH]


def _read_head(root: Path) -> str:
    """Describe the checked-out commit as ARCHIVE_FILE would. Return "" if `root` is no checkout of this project."""
    if not (root / ARCHIVE_FILE).is_file() or not (root / ".git").exists():
        return ""
    commit = _run_git(root, "rev-list", "--timestamp", "--max-count=1", "HEAD", "--")
    return commit and f"{commit} {_run_git(root, 'describe', '--tags', *_RELEASE_TAGS, 'HEAD')}"


def _run_git(root: Path, *arguments: str) -> str:
    """Return the output of a Git command in the checkout `root`, or "" if it fails."""
    import subprocess

    # Inside a Git hook, GIT_* variables describe another repository.
    environ = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    with suppress(OSError, subprocess.SubprocessError):
        done = run_captured(["git", f"--git-dir={root / '.git'}", *arguments], environ, timeout=GIT_TIMEOUT)
        done.check_returncode()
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
    files = [package.parent / "pyproject.toml", *package.rglob("*.py"), *package.glob("node/api/static/*")]
    for name, file in sorted((file.relative_to(package.parent).as_posix(), file) for file in files):
        with suppress(OSError):
            digest.update(os.fsencode(name) + hashlib.sha256(file.read_bytes()).digest())
    return f"{LAST_RELEASE}.0+src{digest.hexdigest()[:12]}"
