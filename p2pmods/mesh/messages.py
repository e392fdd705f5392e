"""Wire messages for introductions, relayed files, machine names, link status and withdrawal reports."""

from __future__ import annotations

import re
from typing import Final

from p2pmods.config.values.machine_labels import is_machine_name
from p2pmods.go.gomod.zipdirectory import MAX_ZIP
from p2pmods.protocol.identity.key import NODE_ID_SIZE
from p2pmods.protocol.identity.records import MAX_ENDPOINTS, MAX_RECORD, Endpoint
from p2pmods.protocol.transfer.messages import MAX_PATH, MAX_VERSION, SHA256_SIZE, TOKEN_SIZE, GetByHash
from p2pmods.protocol.wire.codec import at_most, between, checked, message, size

MAX_ROUTE_PATTERNS: Final = 4000  # characters
_VERSION: Final = re.compile(r"[0-9A-Za-z.+-]{1,32}")


@message(17)
class FetchFor:
    """A request that a director relay a zip, starting at `offset`, from `node`, which the sender cannot reach.

    Exactly one of two fields identifies the zip: `sha256` for a complete one, or `token` for one that `node` is still
    downloading. The response is the same as for GetFile.
    """

    node: str = checked(size(NODE_ID_SIZE))
    path: str = checked(at_most(MAX_PATH))
    version: str = checked(at_most(MAX_VERSION))
    offset: int = checked(between(0, MAX_ZIP))
    sha256: bytes | None = checked(size(SHA256_SIZE))
    token: bytes | None = checked(size(TOKEN_SIZE))

    def __post_init__(self) -> None:
        if (self.sha256 is None) is (self.token is None):
            raise ValueError("exactly one of sha256 and token must be set")


@message(18)
class FindFor(GetByHash):
    """A request that a director get a file from any peer that it can reach. The response is as for GetByHash."""


MAX_LISTED_CLIENTS: Final = 64


@message(60)
class ListClients:
    """An isolated node's request to its hub for the others that it cannot reach. The response is Clients."""


@message(61)
class Clients:
    """The nodes to which the hub forwards queries; see ForwardToHome."""

    nodes: tuple[str, ...] = checked(at_most(MAX_LISTED_CLIENTS))

    def __post_init__(self) -> None:
        if any(len(node) != NODE_ID_SIZE for node in self.nodes):
            raise ValueError("invalid node ID")


# The outcomes of an introduction.
LINKED: Final = 0
NOT_CONNECTED: Final = 1  # The director has no link to the target node.
UNREACHABLE: Final = 2  # The target node dialed, but could not connect.


@message(14)
class Introduce:
    """A request that a director ask `node` to dial the sender, whose signed record is `record`.

    The response is Introduced.
    """

    node: str = checked(size(NODE_ID_SIZE))
    record: bytes = checked(at_most(MAX_RECORD))


@message(15)
class DialFor:
    """A director's request to dial the node that signed `record`, at `endpoints`. The response is Introduced."""

    record: bytes = checked(at_most(MAX_RECORD))
    endpoints: tuple[Endpoint, ...] = checked(at_most(MAX_ENDPOINTS))


@message(16)
class Introduced:
    """The response to Introduce or DialFor. `outcome` is LINKED, NOT_CONNECTED or UNREACHABLE."""

    outcome: int = checked(between(LINKED, UNREACHABLE))


def _check_version(_field: str, version: str) -> None:
    if not _VERSION.fullmatch(version):
        raise ValueError("invalid version")


def _check_name(_field: str, name: str | None) -> None:
    if name and not is_machine_name(name):
        raise ValueError("invalid machine name")


@message(30)
class Identify:
    """A notice, sent over each new link, with the sender's p2pmods version and machine name.

    `name` is "" if the machine has no name, and None if the receiver may not see it.
    """

    version: str = checked(_check_version)
    name: str | None = checked(_check_name)


@message(39)
class LinkStatus:
    """A notice to a teammate, sent over each new link and when the sender starts or stops uploading.

    `is_over_vpn` says that the sender's end of the link is a VPN interface. `flags` are those of its record that say
    why it is not uploading.
    """

    is_over_vpn: bool
    flags: int = checked(between(0, 0xFFFF))


@message(122)
class GetRoute:
    """A member's request for how a teammate's `go` command gets modules. The response is RouteStatus."""


@message(123)
class RouteStatus:
    """The response to GetRoute. `uses_node` says that GOPROXY begins with the sender.

    `via_git` has the team's private patterns that `go` requests from no proxy. `bypasses_rules` says that the team's
    rules cover such a path, whether or not the team shares it.
    """

    uses_node: bool
    via_git: str = checked(at_most(MAX_ROUTE_PATTERNS))
    bypasses_rules: bool


@message(32)
class WithdrawalReport:
    """A notice that the sender's upstream refuses this version. The receiver checks with its own upstream."""

    path: str = checked(at_most(MAX_PATH))
    version: str = checked(at_most(MAX_VERSION))
