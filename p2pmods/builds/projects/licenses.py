"""Recognizes open-source licenses, which suggest that a module is public; see `path_review.py`."""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.builds.projects.required_files import read_vendor_list
from p2pmods.go.gocmd.project import read_bounded

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.go.gocmd.project import Project

MAX_LICENSE_SIZE: Final = 256 << 10  # bytes
_LICENSE_NAME: Final = re.compile(r"(?i)(un)?licen[cs]e|copying")
_README_LICENSE: Final = re.compile(rb"(?im)^#+ licen[cs]e\s+(MIT|BSD|Apache)\b")  # Some modules have no other.
_WITH_PACKAGE: Final = re.compile(r"^# (\S+) .*\n(?:##.*\n)?[^#\s]", re.MULTILINE)  # in modules.txt
_OPEN_SOURCE_PHRASES: Final = (
    b"apache license",
    b"free and unencumbered software",
    b"general public license",
    b"mozilla public license",
    b"permission is hereby granted, free of charge",
    b"permission to use, copy, modify",
    b"with or without modification, are permitted",
)


def unlicensed_in_vendor(project: Project) -> frozenset[str]:
    """Return the paths of the vendored modules that have no open-source license. Blocks."""
    if not project.files.is_vendored:
        return frozenset()
    root = project.files.directory
    with_packages = set(_WITH_PACKAGE.findall(read_vendor_list(project.files)))
    directories: dict[str, Path] = {}
    for mod in project.mods:
        for module in mod.requires:
            if module.path in with_packages:  # `go` copies a license only along with a package.
                used = replace(mod, requires=(module,)).required
                directories |= {replacement.path: root / "vendor" / module.path for replacement in used}
    return frozenset(path for path, directory in directories.items() if not is_open_source(directory))


def is_open_source(directory: Path) -> bool:
    """Return whether the directory has an open-source license. Blocks."""
    with suppress(OSError, UserError):
        for file in directory.iterdir():
            is_readme = file.name == "README.md" and file.is_file() and file.stat().st_size <= MAX_LICENSE_SIZE
            if is_readme and _README_LICENSE.search(read_bounded(file, MAX_LICENSE_SIZE)):
                return True
            if _LICENSE_NAME.match(file.name) and file.is_file():
                text = b" ".join(read_bounded(file, MAX_LICENSE_SIZE).lower().split())
                if any(phrase in text for phrase in _OPEN_SOURCE_PHRASES):
                    return True
    return False
