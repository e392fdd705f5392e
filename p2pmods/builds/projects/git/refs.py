"""Chooses the refs of a repository whose modules are worth keeping.

A repository can have thousands of refs, and a bot may have made the newest ones. So the number of refs is limited,
and they are taken in turns from groups, such as the branches of one author, which cannot crowd each other out.
"""

from __future__ import annotations

import re
from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

MAX_DEFAULT_BRANCHES: Final = 10
MAX_TAGS: Final = 5  # without a prefix, and as many again with one, such as `worker/v1.2.0`
MAX_BRANCHES: Final = 30
MAX_BRANCH_AGE: Final = 30 * 86400  # seconds since its last commit
OLD_RELEASE_AGE: Final = 90 * 86400  # seconds before the newest of the chosen refs
_DEFAULT_NAMES: Final = ("HEAD", "main", "master")  # A remote that was not cloned has no HEAD.
_RELEASE: Final = re.compile(r"(?:.*[/_-])?v?\d+(?:\.\d+)+")
_LOCAL: Final = "refs/heads/"
_REMOTE: Final = "refs/remotes/"
_TAG: Final = "refs/tags/"


class Ref(NamedTuple):
    """A branch or a tag. `target` is the ID of its commit or tag object, and `at` is when that was made.

    For a local branch, `upstream` is the ref that it tracks.
    """

    name: str
    target: str
    at: int = 0
    author: str = ""
    is_current: bool = False
    upstream: str = ""

    @property
    def short_name(self) -> str:
        return self.name.split("/", 2)[2]

    @property
    def remote(self) -> str:
        """The name of the remote, or "" unless this is a remote-tracking branch."""
        return _remote_of(self.name)

    @property
    def prefix(self) -> str:
        """The part of the branch's or tag's own name before its first slash, or "" if it has no slash."""
        parts = self.name.split("/")[3 if self.remote else 2 :]
        return parts[0] if len(parts) > 1 else ""


def _remote_of(name: str) -> str:
    return name.split("/")[2] if name.startswith(_REMOTE) else ""


def next_to_merge(refs: Sequence[Ref]) -> list[Ref]:
    """Return the fetched state of the current branch, and the default branch of its remote."""
    tracked = [_tracked_by(ref) for ref in refs if ref.is_current]
    remote = _remote_of(tracked[0]) if tracked else "origin"
    by_name = {ref.name: ref for ref in refs}
    return [by_name[name] for name in tracked if name in by_name] + _defaults(by_name, remote)[:1]


def _tracked_by(branch: Ref) -> str:
    if branch.upstream.startswith(_REMOTE):
        return branch.upstream
    return f"{_REMOTE}origin/{branch.name.removeprefix(_LOCAL)}"


def _defaults(by_name: dict[str, Ref], remote: str) -> list[Ref]:
    return [by_name[name] for end in _DEFAULT_NAMES if (name := f"{_REMOTE}{remote}/{end}") in by_name]


def worth_keeping(refs: Sequence[Ref], *, now: float) -> list[Ref]:
    """Return the current and default branches, the newest release tags and the recent branches, in that order.

    Of refs with the same time, the earlier one in `refs` counts as newer. No two results have the same target.
    """
    newest_first = sorted(refs, key=lambda ref: -ref.at)
    current = [ref for ref in refs if ref.is_current]
    first = [*current, *next_to_merge(refs), *_default_branches(newest_first), *_release_tags(newest_first)]
    taken = {ref.target for ref in first}
    branches = [ref for ref in newest_first if ref.name.startswith((_LOCAL, _REMOTE)) and ref.target not in taken]
    recent = _distinct(ref for ref in branches if ref.at > now - MAX_BRANCH_AGE)
    return _distinct(first) + _in_turns(recent, lambda ref: (ref.remote, ref.author, ref.prefix))[:MAX_BRANCHES]


def superseded_tags(chosen: Sequence[Ref]) -> list[Ref]:
    """Return the tags in a result of `worth_keeping`, except the newest release of each module."""
    tags = [ref for ref in chosen if ref.name.startswith(_TAG)]
    newest = {ref.name.rpartition("/")[0]: ref for ref in reversed(tags)}
    return [ref for ref in tags if ref not in newest.values()]


def old_tags(chosen: Sequence[Ref], *, now: float) -> list[Ref]:
    """Return the tags that are old. Most of their dependencies differ, and few people build them."""
    latest = min(max((ref.at for ref in chosen), default=0), now)
    return [ref for ref in chosen if ref.name.startswith(_TAG) and ref.at < latest - OLD_RELEASE_AGE]


def tags_at(target: str, refs: Sequence[Ref]) -> list[Ref]:
    """Return all tags of a target, of which `worth_keeping` chooses only one."""
    return [ref for ref in refs if ref.target == target and ref.name.startswith(_TAG)]


def _default_branches(refs: Sequence[Ref]) -> list[Ref]:
    """Return each remote's possible default branches, or else its newest one.

    A fetch does not update a remote's HEAD, so that may still name a branch that has been renamed since.
    """
    by_name = {ref.name: ref for ref in refs}
    newest = {ref.remote: ref for ref in reversed(refs) if ref.remote}
    remotes = sorted(newest, key=lambda remote: (remote not in ("origin", "upstream"), -newest[remote].at))
    found = (ref for remote in remotes for ref in _defaults(by_name, remote) or [newest[remote]])
    return _distinct(found)[:MAX_DEFAULT_BRANCHES]


def _release_tags(refs: Sequence[Ref]) -> list[Ref]:
    """Return the newest tags. Others, such as release candidates, get only the places that releases leave free."""
    tags = sorted((ref for ref in refs if ref.name.startswith(_TAG)), key=_is_not_release)
    plain = _distinct(ref for ref in tags if not ref.prefix)
    prefixed = _in_turns([ref for ref in tags if ref.prefix], lambda ref: ref.name.rpartition("/")[0])
    return plain[:MAX_TAGS] + _distinct(sorted(prefixed, key=_is_not_release))[:MAX_TAGS]


def _is_not_release(tag: Ref) -> bool:
    return _RELEASE.fullmatch(tag.name) is None


def _distinct(refs: Iterable[Ref]) -> list[Ref]:
    by_target: dict[str, Ref] = {}
    for ref in refs:
        by_target.setdefault(ref.target, ref)
    return list(by_target.values())


def _in_turns(refs: Sequence[Ref], group_of: Callable[[Ref], object]) -> list[Ref]:
    """Return the first ref of each group, then the second one of each, and so on."""
    counts: Counter[object] = Counter()
    turns = {}
    for ref in refs:
        counts[group_of(ref)] += 1
        turns[ref.name] = counts[group_of(ref)]
    return sorted(refs, key=lambda ref: turns[ref.name])
