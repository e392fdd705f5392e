"""Recognizes the failed requests that were only probes, so that failure lists can leave them out.

To find the module that provides the package a/b/c, `go` requests a/b/c, a/b and a with the same version or query.
Most of these requests fail even when the command succeeds, and the user never named those paths.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import FailureVerdict

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

SUMDB_PREFIX: Final = "sumdb "  # The names of checksum database requests start with this.

_Request = tuple[str, str]  # a path, and the version, query or "v/list"


def may_be_probe(name: str) -> bool:
    """Report whether `go` probes with this kind of request. It never does with a go.mod, a zip or a sumdb record."""
    return not name.endswith((".mod", ".zip")) and not name.startswith(SUMDB_PREFIX)


def find_probes(
    causes: Mapping[str, str], found: Iterable[str], get_targets: Callable[[str], Collection[str]] = lambda _name: ()
) -> set[str]:
    """Return the names in `causes` that were only probes.

    `causes` maps the name of each failed request to its `FetchFailed.hint`, or its verdict if it has no hint.
    `found` names the requests that succeeded. `get_targets` returns the import paths on the command line of the `go`
    command that made a request, if they are known.

    If a search found no module, its longest path remains, because that is the one the user asked for. A shorter path
    remains only if it failed for a different and more specific reason than "not found".
    """
    failed = {name: _parse(name) for name in causes if may_be_probe(name)}
    if not failed:
        return set()
    succeeded = {_parse(name) for name in found if may_be_probe(name)}
    requested = succeeded.union(failed.values())
    above_success = {prefix for request in succeeded for prefix in _prefixes(*request)}
    modules = succeeded.union(request for name, request in failed.items() if not _is_verdict(causes[name]))
    causes_below: defaultdict[_Request, set[str]] = defaultdict(set)
    for name, request in failed.items():
        for prefix in _prefixes(*request):
            causes_below[prefix].add(causes[name])

    def is_probe(request: _Request, cause: str) -> bool:
        below = causes_below[request]
        if request in above_success:
            return True
        if cause == FailureVerdict.NOT_FOUND:  # It is a prefix of another failure, or a package in a known module.
            return bool(below) or not modules.isdisjoint(_prefixes(*request))
        if _is_verdict(cause) and not all(map(_is_verdict, below)):
            return True  # A longer path is known to be a module.
        # Nested modules often share a version, so both may be needed. Only a search also requests the bare host.
        path, wanted = request
        return cause in below and (path.partition("/")[0], wanted) in requested

    failed_paths = {_parse(name)[0] for name in causes}
    return {
        name
        for name, request in failed.items()
        if is_probe(request, causes[name])
        or _is_probe_for_target(name, causes[name], get_targets(name), failed_paths)
    }


def _is_probe_for_target(name: str, cause: str, targets: Collection[str], failed_paths: set[str]) -> bool:
    """Return whether a failed request was a probe for a prefix of one of the command's `targets`.

    `go` probes the prefixes of a target even if it gets the target itself from its cache or from Git.
    """
    path, _ = _parse(name)
    longer = {target for target in targets if target.startswith(f"{path}/")}
    if not longer or path in targets:
        return False
    if cause == FailureVerdict.UNAVAILABLE:
        return name.endswith(".info") and longer.isdisjoint(failed_paths)
    return cause == FailureVerdict.NOT_FOUND


def enclosing_infos(name: str) -> list[str]:
    """Return the `.info` names of the modules that could contain the package of a failed `.info` request."""
    if not name.endswith(".info") or not may_be_probe(name):
        return []
    return [f"{path}@{version}.info" for path, version in _prefixes(*_parse(name))]


def _is_verdict(cause: str) -> bool:
    return cause in tuple(FailureVerdict)


def _parse(name: str) -> _Request:
    """Split a request's name. One search has both forms, as in a/b/v2@v2.0.0.info and the query a/b@v2.0.0."""
    path, _, wanted = name.partition("@")
    return path.removesuffix("/"), wanted.removesuffix(".info")


def _prefixes(path: str, wanted: str) -> Iterator[_Request]:
    """Yield the same request for every shorter prefix of the path."""
    while "/" in path:
        path = path.rpartition("/")[0]
        yield path, wanted
