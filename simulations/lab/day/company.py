"""Where the team's private code is, and the ways in which a laptop can be set up for it."""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from simulations.lab.external_services import CODE_HOST
from simulations.lab.github import GITHUB

SELF_HOSTED: Final = f"{CODE_HOST}/acme"  # `go` finds these repositories by their `go-import` tags.
ON_GITHUB: Final = f"{GITHUB}/AcmeInc"
OWNERS: Final = (SELF_HOSTED, ON_GITHUB)
PARTNER: Final = f"{GITHUB}/partner"  # Its repositories are private too, but GOPRIVATE does not list them.
UNLISTED: Final = f"{PARTNER}/unlisted"  # The prefix of those that are used only with GOSUMDB=off.

# A route is the beginning of a repository's path, which determines the host and the protocol.
SELF_HOSTED_HTTPS: Final = f"{SELF_HOSTED}/https-"
SELF_HOSTED_SSH: Final = f"{SELF_HOSTED}/ssh-"
GITHUB_HTTPS: Final = f"{ON_GITHUB}/https-"
GITHUB_SSH: Final = f"{ON_GITHUB}/ssh-"
SSH_ROUTES: Final = (SELF_HOSTED_SSH, GITHUB_SSH)
ROUTES: Final = (SELF_HOSTED_HTTPS, GITHUB_HTTPS, *SSH_ROUTES)
LARGE_REPOSITORIES: Final = {route: f"{route}mono" for route in ROUTES}
OTHER_PROXY: Final = "other"  # The directory of the lab's proxy that stands for a proxy in a Makefile.


class Via(StrEnum):
    """Where a member's `go` requests private modules. The values are those of `--private-via`."""

    GIT = "git"
    NODE = "node"


def mentions_private(text: str) -> bool:
    return any(owner in text for owner in OWNERS)


def is_for_other_proxy(request: str) -> bool:
    return request.startswith(f"/{OTHER_PROXY}/")


@dataclass(frozen=True, slots=True)
class Conventions:
    """The setup of one day's laptops. The token for GitHub is in .netrc, or else comes from a credential helper."""

    wildcard_owner: str
    has_netrc: bool

    @classmethod
    def of(cls, seed: int) -> Conventions:
        """Return the conventions of a seed. Any four consecutive seeds have all of them."""
        return cls(OWNERS[seed % 2], has_netrc=seed % 4 >= 2)

    @property
    def patterns(self) -> str:
        return ",".join(f"{owner}/*" if owner == self.wildcard_owner else owner for owner in OWNERS)

    def is_leak(self, request: str) -> bool:
        """Return whether the public proxy must not get a request with this path."""
        path = re.sub("!([a-z])", lambda match: match[1].upper(), request.removeprefix(f"/{OTHER_PROXY}"))
        if path.startswith(f"/{self.wildcard_owner}/@"):  # `OWNER/*` does not match OWNER, so `go` requests that too.
            return False
        return any(private in path for private in (*OWNERS, f"/lookup/{UNLISTED}"))
