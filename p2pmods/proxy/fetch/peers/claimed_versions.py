"""Chooses which of the versions that peers claim to have are worth verifying."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from p2pmods.base.errors import InvalidPath, InvalidVersion
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.gomod.semver import is_pseudo_version, prerelease
from p2pmods.go.gomod.version_query import names_version

if TYPE_CHECKING:
    from collections.abc import Iterable


def select_claimed(path: str, claimed: Iterable[str], query: str | None, limit: int) -> list[ModuleVersion]:
    """Return up to `limit` valid versions from `claimed`, and only those that `query` names unless it is None.

    Releases come first, because `@latest` prefers them. Otherwise the order stays the same.
    """
    valid = []
    for version in dict.fromkeys(claimed):
        with suppress(InvalidPath, InvalidVersion):
            module = ModuleVersion(path, version)
            if query is None or names_version(query, version):
                valid.append(module)
    valid.sort(key=lambda module: (is_pseudo_version(module.version), bool(prerelease(module.version))))
    return valid[:limit]
