"""Finds the modules in `vendor/` that may be private although no pattern says so.

A vendored build sends no request, so it works without GOPRIVATE. The node must not reveal such a project's private
paths when it downloads the files that `go mod tidy` and `go mod vendor` read.
"""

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


def doubtful_paths(project: Project) -> frozenset[str]:
    """Return the paths of the main and the vendored modules that have no open-source license. Blocks.

    A private fork keeps its license, so the licenses in `vendor/` alone would not show that a project is public.
    """
    root = project.files.directory
    with_packages = set(_WITH_PACKAGE.findall(read_vendor_list(project.files)))
    directories = {mod.module_path: root for mod in project.mods}
    for mod in project.mods:
        for module in mod.requires:
            if module.path in with_packages:  # `go` copies a license only along with a package.
                used = replace(mod, requires=(module,)).required
                directories |= {replacement.path: root / "vendor" / module.path for replacement in used}
    return frozenset(path for path, directory in directories.items() if not _is_open_source(directory))


def _is_open_source(directory: Path) -> bool:
    with suppress(OSError, UserError):
        for file in directory.iterdir():
            if _LICENSE_NAME.match(file.name) and file.is_file():
                text = b" ".join(read_bounded(file, MAX_LICENSE_SIZE).lower().split())
                if any(phrase in text for phrase in _OPEN_SOURCE_PHRASES):
                    return True
    return False
