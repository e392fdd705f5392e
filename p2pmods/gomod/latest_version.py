"""Find `@latest`, `@v1` or `@<v1.5.0` in a list of versions, as modload's queryMatcher and CheckAllowed do."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Final

from p2pmods.errors import InvalidPath, InvalidVersion, MalformedData
from p2pmods.gomod.listing import latest, parse_list
from p2pmods.gomod.modfile import parse_go_mod
from p2pmods.gomod.module import ModuleVersion
from p2pmods.gomod.paths import check_path_major
from p2pmods.gomod.semver import compare, is_valid, prerelease

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    ReadMod = Callable[[ModuleVersion], Awaitable[bytes]]

INCOMPATIBLE: Final = "+incompatible"
_SIGNS: Final = {"": (), "<": (-1,), "<=": (-1, 0), ">=": (0, 1), ">": (1,)}


async def latest_of_list(path: str, body: bytes, read_mod: ReadMod) -> str:
    """The version that go would pick from the list `body` of module `path`; never a retracted one.

    `read_mod` returns the bytes of a go.mod. Raises MalformedData, and whatever `read_mod` raises.
    """
    versions = await preferred(path, [version for version, _ in parse_list(body, path)], read_mod)
    highest = latest(versions)
    if highest is None:
        raise MalformedData("list", "no versions listed")
    newest = latest(await without_retracted(path, highest, versions, read_mod))
    if newest is None:
        raise MalformedData("list", f"{highest} retracts every version")
    return newest


def is_of_list(query: str) -> bool:
    """Whether go looks for the version in the module's list: `v1`, `v1.2`, `<v1.5.0`, `>=v1.2.0`."""
    return query.startswith(("<", ">")) or _is_prefix(query)


async def chosen_of_list(path: str, body: bytes, read_mod: ReadMod, query: str) -> str:
    """The version that go would pick for a query that `is_of_list`: in a range the one next to its bound.

    Raises as `latest_of_list`, also for a range without a clear bound, and when no version matches.
    """
    admits, bound = _matcher(query)
    versions = [version for version, _ in parse_list(body, path)]
    found = [version for version in versions if admits(version)]
    highest = latest(await preferred(path, versions, read_mod)) if found else None
    if highest is not None:
        found = await without_retracted(path, highest, found, read_mod)
    with contextlib.suppress(InvalidPath, InvalidVersion):
        check_path_major(path, bound)  # a bound of another major version can only mean `+incompatible` ones
        found = await preferred(path, found, read_mod)
    if query.startswith(">"):
        found = ([version for version in found if not prerelease(version)] or found)[:1]
    chosen = latest(found)
    if chosen is None:
        raise MalformedData("list", f"no version matches {query}")
    return chosen


def _matcher(query: str) -> tuple[Callable[[str], bool], str]:
    """Which versions match, and the version in `query`."""
    bound = query.lstrip("<>").removeprefix("=")
    how = query.removesuffix(bound)
    if how not in _SIGNS or not is_valid(bound):
        raise MalformedData("range", "must be of the form >=v1.2.0")
    if how in ("<=", ">") and _is_prefix(bound):
        raise MalformedData("range", f"ambiguous: {bound}.9 may or may not be included")
    if not how:
        return lambda version: version.startswith(f"{bound}.") and compare(version, bound) >= 0, bound
    return lambda version: compare(version, bound) in _SIGNS[how], bound


def _is_prefix(query: str) -> bool:
    return is_valid(query) and query.count(".") < 2


async def without_retracted(path: str, highest: str, versions: Collection[str], read_mod: ReadMod) -> list[str]:
    """Those of `versions` that the go.mod of `highest` does not retract. Raises as `latest_of_list`."""
    retracts = parse_go_mod(await read_mod(ModuleVersion(path, highest))).retracts
    return [version for version in versions if not any(version in interval for interval in retracts)]


async def preferred(path: str, versions: list[str], read_mod: ReadMod) -> list[str]:
    """`versions`, in order, without `+incompatible` ones if the highest of the others has a go.mod of its own."""
    compatible = [version for version in versions if not version.endswith(INCOMPATIBLE)]
    if not compatible or len(compatible) == len(versions):
        return versions
    synthesised = f"module {path}\n".encode()  # what a proxy answers for a version without a go.mod
    has_mod = await read_mod(ModuleVersion(path, compatible[-1])) != synthesised
    return compatible if has_mod else versions
