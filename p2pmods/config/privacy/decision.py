"""Decides whether a module path may be sent to a recipient. Every client asks this as it sends.

A path is *private* if a pattern such as GOPRIVATE matches it. It is *possibly private* if none does, but the node has
another reason for caution: a build with a warm cache, with `vendor/` or with a corporate proxy needs no pattern.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final, NamedTuple

from p2pmods.config.privacy.path_review import Reason


class Recipient(Enum):
    """Who would learn the path. A team that shares a private path may always hear of it, and so is not listed."""

    PROXY = auto()  # the upstream, or another entry of GOPROXY
    CHECKSUM_DATABASE = auto()
    TEAM = auto()  # Its members may pass the path on to a proxy and the checksum database.
    PUBLIC_SWARM = auto()  # Anyone can join it.


class SendPurpose(Enum):
    """Why the node would send the path. It passes on a peer's request only if the path may also go to a TEAM."""

    COMMAND = auto()  # to answer a command that the node has inspected, or any client's download of a go.mod or zip
    QUERY = auto()  # to answer another request, such as an uninspected editor's for a version list
    LOOKUP = auto()  # to forward a client's own request to the checksum database
    GUESS = auto()  # to prefetch a file that a running command may need next
    BACKGROUND = auto()  # for work that no client has asked for


class Facts(NamedTuple):
    """What the node knows about one path, and about the command or project that it is working for."""

    # A pattern keeps it from this recipient. That is GONOPROXY for a proxy, and GONOSUMDB for the checksum database.
    # For peers, and for a GUESS, every pattern counts.
    is_private: bool = False
    # The cache has a version of it that the checksum database has verified, or it is a toolchain.
    is_verified: bool = False
    # Why `path_review.py` withholds it from background work, if it does.
    doubt: Reason | None = None
    # A proxy has served it to a command that has no pattern for it.
    was_served: bool = False
    # This work has GOSUMDB=off, or its own proxy before the upstream.
    skips_sumdb: bool = False
    # Earlier work has used it in that way. Or `go` has cloned it, or a command's project has called it private.
    is_kept_from_sumdb: bool = False
    # The command's go.sum lacks the requested file, so `go` is about to look it up in the checksum database. This is
    # false for a path that `go` has cloned, or that a command's project has called private.
    go_looks_up: bool = False
    # It has the owner (the account or domain) of a project that needs it, of that project's Git remote or of a cloned
    # module. Or the project mentions it as private, or an earlier command's pattern matched it. Evidence that it is
    # public ends this, but a confirmation does not.
    # Every path is suspected for an inspected command whose project the node could not read in time.
    is_suspected: bool = False
    # The node has inspected the command that it is answering, and so has checked its project for suspected paths.
    is_inspected: bool = False
    # That command's only proxy is Go's default one. So it cannot get a private module there, and `go` alone would
    # send the path to a public service.
    uses_public_proxy: bool = False


class Verdict(NamedTuple):
    """Whether the path may be sent, and the reason in words for the user."""

    may_send: bool
    reason: str


_DOUBTS: Final = {
    Reason.SCRIPT: "a project's files list it as private",
    Reason.CLONED: "`go` has cloned it, or a project lists it as private",
    Reason.OWNER: "it has the same owner as a project or a cloned module",
    Reason.VENDORED: "only vendored projects need it",
    Reason.UNREAD: "no project that the node has fully read shows that it is public",
}


def decide(path: Facts, recipient: Recipient, purpose: SendPurpose) -> Verdict:
    """Say whether a path may be sent. The first row that matches and has an entry for the recipient wins.

    | Row | The facts                                          | Proxy | Checksum database | Team | Public swarm |
    | 1   | It is private.                                     | no    | no                | no   | no           |
    | 2   | It is verified.                                    | yes   | yes               | yes  | yes          |
    | 3   | The purpose is a LOOKUP.                           | yes   | yes               |      |              |
    | 4   | It has a doubt, and the purpose is not a COMMAND.  | (a)   | no                | no   | no           |
    | 5   | This work skips the checksum database.             | yes   | no                | no   | no           |
    | 6   | `go` is about to look it up.                       | yes   | yes               | yes  | yes          |
    | 7   | It is kept from the checksum database.             | (b)   | no                | no   | no           |
    | 8   | It is suspected.                                   |       |                   |      | (c)          |
    | 9   | It has a doubt, and the command was not inspected. |       |                   |      | no           |
    | 10  | Anything else.                                     | yes   | yes               | yes  | yes          |

    (a) No, unless the purpose is a QUERY or a proxy has served it. In those cases, the later rows decide.
    (b) Yes, unless the purpose is a GUESS.
    (c) No, unless the command uses Go's public proxy, and no project's files or clone point to the path.

    Example: Fay builds `git.acme.example/app` through a corporate proxy, without GOPRIVATE. Its go.sum is complete.

    - `git.acme.example/lib` is suspected. Her build's request may go to the proxy and her team by row 10, but not to
      the public swarm, by row 8. Until she confirms her settings, it has a doubt too, so row 4 stops background work.
    - `github.com/spf13/cobra` goes to everyone by row 10. So would a private path that nothing points to.
    """
    is_proxy = recipient is Recipient.PROXY
    if path.is_private:
        return Verdict(False, "private, because a pattern matches it")
    if path.is_verified:
        return Verdict(True, "public, because the checksum database has it")
    if purpose is SendPurpose.LOOKUP and (is_proxy or recipient is Recipient.CHECKSUM_DATABASE):
        return Verdict(True, "the client is looking it up itself")
    if path.doubt is not None and purpose is not SendPurpose.COMMAND:
        is_known_to_proxy = purpose is SendPurpose.QUERY or path.was_served
        if not (is_proxy and is_known_to_proxy):
            return _possibly_private(_DOUBTS[path.doubt])
    if path.skips_sumdb:
        return _NO_OBJECTION if is_proxy else _possibly_private("GOSUMDB is off, or another proxy may have it")
    if path.go_looks_up:
        return Verdict(True, "`go` is about to look it up in the checksum database")
    if path.is_kept_from_sumdb and (not is_proxy or purpose is SendPurpose.GUESS):
        return _possibly_private("it has been used without the checksum database")
    if recipient is Recipient.PUBLIC_SWARM:
        is_pointed_to = path.doubt in (Reason.SCRIPT, Reason.CLONED)
        is_sent_anyway = path.uses_public_proxy and not is_pointed_to
        if path.is_suspected and not is_sent_anyway:
            return _possibly_private("a project suggests that it belongs to your organization")
        if path.doubt is not None and not path.is_inspected:
            return _possibly_private(_DOUBTS[path.doubt])
    return _NO_OBJECTION


_NO_OBJECTION: Final = Verdict(True, "nothing keeps it from this recipient")


def _possibly_private(cause: str) -> Verdict:
    return Verdict(False, f"possibly private, because {cause}")
