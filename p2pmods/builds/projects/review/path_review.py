"""Decides whether background work may send a module path that no private pattern matches.

A background download sends the module's path to a proxy, the checksum database and peers, which must never happen to
a private path. But a build with a warm cache or with `vendor/` works without GOPRIVATE, so the node may never see a
project's real patterns. The node therefore *withholds* a possibly private path: it does not request it on its own.
The price is that such a module may be public, and missing in an outage. The user's own commands are never affected.

The *owner* of a path is its account on a host such as github.com (`github.com/acme`), and otherwise its domain
(`corp.example` for `git.corp.example/lib`). `path_facts.py` gathers the facts, and `reviewer.py` acts on them.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum, auto
from typing import NamedTuple


@dataclass(frozen=True, slots=True, kw_only=True)
class PathFacts:
    """What this machine shows about one module path, and about the projects that need it."""

    # The checksum database has a record of it, or of a go.mod that requires it. Or Go's public proxy has served
    # it, or its host has only public modules, as golang.org does. A line in go.sum is no evidence.
    is_known_public: bool = False
    # `go` has cloned it with Git on this machine, even if the clone is gone now.
    is_cloned: bool = False
    # Go's module cache has its go.mod, but no clone of it, and Go's public proxy is the only proxy. This counts only
    # if the cache has a clone of one of the project's private modules, which shows that clones have not been deleted.
    is_from_public_proxy: bool = False
    # The project needs a module of the same owner that GOPRIVATE matches, and that `go` has cloned.
    owner_has_private_clone: bool = False

    # A value of GOPRIVATE, GONOPROXY or GONOSUMDB in a file of the working tree or of a commit names it or its owner.
    # For a value that is computed or as broad as `*`, every owner in that file or Markdown section counts.
    owner_is_mentioned: bool = False
    # The search for such values, which follows each change of go.sum, has not run since the path was added.
    is_search_pending: bool = False
    # The search has run, but has missed some files, because they are too many, unreadable or not in a partial clone.
    is_search_incomplete: bool = False

    # It has the same owner as the project's own module, the project's Git remote, or any module that `go` has cloned.
    owner_is_related: bool = False
    # This or another module of its owner, not known to be public, is in Go's module cache or `vendor/` and did not
    # come through the node. So another shell may have a pattern that the node has not seen.
    owner_bypassed_node: bool = False
    # The project has a `vendor/` directory, and no project without one needs the path. This is false while a command
    # such as `go mod vendor` is about to request the path itself.
    is_vendored: bool = False

    # The user has run `p2pmods projects add` in the project's repository, at any time.
    user_ran_add: bool = False
    # A command without a pattern for this path has received it, or it was in the go.sum when the user ran
    # `p2pmods get .`, or row 10 matched at an earlier download. The node forgets all three at a restart.
    was_confirmed: bool = False
    # The user has run `p2pmods get .` there, at any time.
    user_ran_get: bool = False
    # A `go` command has downloaded some other module through the node, while the go.sum in its working tree listed
    # this path. That is false for a path that only another branch or a later commit has.
    was_listed_during_download: bool = False

    @property
    def is_suspected(self) -> bool:
        """Whether something points to this path or its owner, whatever the user has confirmed."""
        has_sign = self.owner_is_mentioned or self.owner_is_related
        return self.is_cloned or (has_sign and not self.is_from_public_proxy)


class Reason(StrEnum):
    """Why a path is withheld or sent. The reasons to withhold come first, the most urgent at the top."""

    SCRIPT = auto()
    CLONED = auto()
    OWNER = auto()
    VENDORED = auto()
    UNREAD = auto()
    NO_PROXY_KNOWN = auto()  # only for a path that a pattern matches, so `decide` never returns it
    PUBLIC = auto()
    CONFIRMED = auto()
    NO_DOUBT = auto()


class Verdict(NamedTuple):
    """Whether background work may send a path, and why."""

    may_send: bool
    reason: Reason


def decide(path: PathFacts) -> Verdict:  # It has one branch for each row.
    """Say whether background work may send a path. The first matching row wins.

    | Row | The facts                                                      | Verdict  | Reason    |
    | 1   | It is known to be public.                                      | send     | PUBLIC    |
    | 2   | `go` has cloned it.                                            | withhold | CLONED    |
    | 3   | It came from the public proxy, and its owner has a private     |          |           |
    |     | clone. So GOPRIVATE leaves this module of the owner out.       | send     | PUBLIC    |
    | 4   | Its owner is mentioned beside GOPRIVATE.                       | withhold | SCRIPT    |
    | 5   | The search for mentions is pending.                            | withhold | UNREAD    |
    | 6   | It came from the public proxy.                                 | send     | PUBLIC    |
    | 7   | The user ran `projects add`, or the path was confirmed.        | send     | CONFIRMED |
    | 8   | It is vendored, and the user has not run `get .`.              | withhold | VENDORED  |
    | 9   | Its owner is not related, and the search was complete.         | send     | NO_DOUBT  |
    | 10  | The user ran `get .`, or the path was listed during a          |          |           |
    |     | download, and in either case its owner did not bypass the node.| send     | CONFIRMED |
    | 11  | Its owner is related.                                          | withhold | OWNER     |
    | 12  | Anything else: the search was incomplete.                      | withhold | UNREAD    |

    Example: Ada works on `github.com/acme/app` without GOPRIVATE, and has downloaded modules through the node. She
    fetches a commit that adds three dependencies, and `GOPRIVATE=github.com/newco` to a Containerfile.

    - `github.com/newco/secret` is withheld by row 4. It would be even if she had run `projects add`.
    - `github.com/acme/lib` has the project's owner, so row 9 does not match. Her download came before this commit, so
      row 10 does not either. It is withheld by row 11, until she merges the commit and downloads a module there.
    - `github.com/spf13/cobra` is sent by row 9. A private path that nothing points to would be sent in the same way.
    """
    if path.is_known_public:
        return _send(Reason.PUBLIC)
    if path.is_cloned:
        return _withhold(Reason.CLONED)
    if path.is_from_public_proxy and path.owner_has_private_clone:
        return _send(Reason.PUBLIC)
    if path.owner_is_mentioned:
        return _withhold(Reason.SCRIPT)
    if path.is_search_pending:
        return _withhold(Reason.UNREAD)
    if path.is_from_public_proxy:
        return _send(Reason.PUBLIC)
    if path.user_ran_add or path.was_confirmed:
        return _send(Reason.CONFIRMED)
    if path.is_vendored and not path.user_ran_get:
        return _withhold(Reason.VENDORED)
    if not path.owner_is_related and not path.is_search_incomplete:
        return _send(Reason.NO_DOUBT)
    is_confirmed = path.user_ran_get or path.was_listed_during_download
    if is_confirmed and not path.owner_bypassed_node:
        return _send(Reason.CONFIRMED)
    if path.owner_is_related:
        return _withhold(Reason.OWNER)
    return _withhold(Reason.UNREAD)


def _send(reason: Reason) -> Verdict:
    return Verdict(True, reason)


def _withhold(reason: Reason) -> Verdict:
    return Verdict(False, reason)
