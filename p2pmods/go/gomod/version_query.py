"""Resolution of queries such as `@latest`, `@v1` and `@<v1.5.0` against a module's version list.

This follows queryMatcher and CheckAllowed in cmd/go's modload.
"""

from __future__ import annotations

import contextlib
import re
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import InvalidPath, InvalidVersion, MalformedData
from p2pmods.go.gomod.modfile import parse_go_mod
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.go.gomod.paths import check_path_major
from p2pmods.go.gomod.semver import compare, is_pseudo_version, is_valid, prerelease
from p2pmods.go.gomod.version_list import latest, parse_list

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    ReadMod = Callable[[ModuleVersion], Awaitable[bytes]]

INCOMPATIBLE: Final = "+incompatible"
_COMMIT_HASH: Final = re.compile("[0-9a-f]{7,64}")
_COMPARISON_RESULTS: Final = {"": (), "<": (-1,), "<=": (-1, 0), ">=": (0, 1), ">": (1,)}


async def resolve_latest(path: str, body: bytes, read_mod: ReadMod) -> str:
    """Return the version that the `go` command would pick for `@latest`, given the version list `body`.

    Retracted versions are never picked. `read_mod` returns the content of a go.mod. Raises MalformedData, and
    whatever `read_mod` raises.
    """
    versions = await prefer_compatible(path, [version for version, _ in parse_list(body, path)], read_mod)
    highest = latest(versions)
    if highest is None:
        raise MalformedData("list", "no versions listed")
    newest = latest(await without_retracted(path, highest, versions, read_mod))
    if newest is None:
        raise MalformedData("list", f"{highest} retracts every version")
    return newest


def names_version(query: str, version: str) -> bool:
    """Return whether `query` is the canonical `version`, its tag, or the hash of the commit in a pseudo-version."""
    tag = version.removesuffix(INCOMPATIBLE)
    if _COMMIT_HASH.fullmatch(query) and is_pseudo_version(version):
        commit = tag.rpartition("-")[2]
        return len(commit) == 12 and commit.startswith(query[:12])
    return query in (version, tag)


def may_move(query: str) -> bool:
    """Return whether the answer to `query` can change, unlike that for a complete version or a commit hash."""
    return _is_prefix(query) or not (is_valid(query) or _COMMIT_HASH.fullmatch(query))


def is_list_query(query: str) -> bool:
    """Return whether `query` is resolved from the version list, as `v1`, `v1.2`, `<v1.5.0` and `>=v1.2.0` are."""
    return query.startswith(("<", ">")) or _is_prefix(query)


async def resolve_query(path: str, body: bytes, read_mod: ReadMod, query: str) -> str:
    """Return the version that the `go` command would pick for a query that satisfies `is_list_query`.

    For a range, that is the version nearest its bound. Raises the same errors as `resolve_latest`. An ambiguous
    range, or one that matches no version, is MalformedData.
    """
    matches, bound = _matcher(query)
    versions = [version for version, _ in parse_list(body, path)]
    found = [version for version in versions if matches(version)]
    highest = latest(await prefer_compatible(path, versions, read_mod)) if found else None
    if highest is not None:
        found = await without_retracted(path, highest, found, read_mod)
    with contextlib.suppress(InvalidPath, InvalidVersion):
        # A bound with another major version can only refer to `+incompatible` versions.
        check_path_major(path, bound)
        found = await prefer_compatible(path, found, read_mod)
    if query.startswith(">"):
        found = ([version for version in found if not prerelease(version)] or found)[:1]
    chosen = latest(found)
    if chosen is None:
        raise MalformedData("list", f"no version matches {query}")
    return chosen


def _matcher(query: str) -> tuple[Callable[[str], bool], str]:
    """Return a predicate for the versions that match `query`, and the version that `query` contains."""
    bound = query.lstrip("<>").removeprefix("=")
    operator = query.removesuffix(bound)
    if operator not in _COMPARISON_RESULTS or not is_valid(bound):
        raise MalformedData("range", "must be of the form >=v1.2.0")
    if operator in ("<=", ">") and _is_prefix(bound):
        raise MalformedData("range", f"ambiguous: {bound}.9 may or may not be included")
    if not operator:
        return lambda version: version.startswith(f"{bound}.") and compare(version, bound) >= 0, bound
    return lambda version: compare(version, bound) in _COMPARISON_RESULTS[operator], bound


def _is_prefix(query: str) -> bool:
    return is_valid(query) and query.count(".") < 2


async def without_retracted(path: str, highest: str, versions: Collection[str], read_mod: ReadMod) -> list[str]:
    """Return those of `versions` that the go.mod of `highest` does not retract. Raises like `resolve_latest`."""
    retracts = parse_go_mod(await read_mod(ModuleVersion(path, highest))).retracts
    return [version for version in versions if not any(version in interval for interval in retracts)]


async def prefer_compatible(path: str, versions: list[str], read_mod: ReadMod) -> list[str]:
    """Return the sorted `versions`, without `+incompatible` ones if the highest compatible version has a go.mod."""
    compatible = [version for version in versions if not version.endswith(INCOMPATIBLE)]
    if not compatible or len(compatible) == len(versions):
        return versions
    synthesized = f"module {path}\n".encode()  # What a proxy serves for a version that has no go.mod.
    has_mod = await read_mod(ModuleVersion(path, compatible[-1])) != synthesized
    return compatible if has_mod else versions
