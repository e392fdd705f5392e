"""The messages with which teammates exchange their catalogs, which use the numbers 110 to 119."""

from __future__ import annotations

from typing import Final

from p2pmods.protocol.identity.key import NODE_ID_SIZE, SIGNATURE_SIZE
from p2pmods.protocol.replication.needs import DIGEST_SIZE, MAX_LINE, MAX_NEEDS
from p2pmods.protocol.wire.codec import MAX_INT, at_most, between, checked, message, part, size

MAX_MEMBERS: Final = 1000  # catalogs of one team, so that a list of them fits in one message
MAX_SETS: Final = 256  # sets in one catalog
MAX_KEPT_SETS: Final = 4000  # sets that one catalog lists as complete
ID_SIZE: Final = 8  # bytes in a project's ID, in an epoch, and in the prefix of a digest that marks a set as kept
# The IDs of a member's sets that are not projects. An older node treats all but the first like projects.
PUBLISHED: Final = bytes(ID_SIZE)  # the private versions that it has published
USED: Final = (1).to_bytes(ID_SIZE)  # the files that its `go` commands have used recently
REPOSITORIES: Final = (2).to_bytes(ID_SIZE)  # the files for the rest of its projects' repositories
_PASSED_ON: Final = bytes(3)  # the start of a `passed_on_id`
MAX_CONFIRMED: Final = 64  # files in one ConfirmKept


def passed_on_id(member: str, part: int) -> bytes:
    """Return the ID of a set that passes on the files of a `member`, which is 4 bytes in hex. Parts start at 1."""
    return _PASSED_ON + part.to_bytes() + bytes.fromhex(member)


def passed_on_for(set_id: bytes) -> str:
    """Return the member in a `passed_on_id`, or "" for any other ID."""
    number, member = set_id[len(_PASSED_ON)], set_id[len(_PASSED_ON) + 1 :]
    return member.hex() if set_id.startswith(_PASSED_ON) and number else ""


@part
class SetSummary:
    """An announced set of `count` files. `id` is random, and stays the same when the project changes."""

    id: bytes = checked(size(ID_SIZE))
    digest: bytes = checked(size(DIGEST_SIZE))
    count: int = checked(between(1, MAX_NEEDS))

    @property
    def is_project(self) -> bool:
        return self.id not in (PUBLISHED, USED, REPOSITORIES) and not passed_on_for(self.id)


@part
class Announcement:
    """What one member needs and keeps.

    `tag` is the discovery tag of the team's secret, and `serial` the Unix time, when it was signed. `platform` is
    GOOS-GOARCH, "seed" or "". `kept` is a concatenation of the digest prefixes of the sets that it has completely.
    """

    node: str = checked(size(NODE_ID_SIZE))
    team: str = checked(at_most(63))
    tag: str = checked(at_most(64))
    serial: int = checked(between(0, MAX_INT))
    platform: str = checked(at_most(32))
    sets: tuple[SetSummary, ...] = checked(at_most(MAX_SETS))
    kept: bytes = checked(at_most(MAX_KEPT_SETS * ID_SIZE))


@part
class CatalogVersion:
    """The serial of one member's catalog."""

    node: str = checked(size(NODE_ID_SIZE))
    serial: int = checked(between(0, (1 << 32) - 1))


@part
class Cursor:
    """A position in a node's log of changed catalogs. `epoch` is random, and changes when the node restarts."""

    epoch: bytes = checked(size(ID_SIZE))
    position: int = checked(between(0, MAX_INT))


@message(110)
class CatalogsChanged:
    """Notice: the sender's log has reached `cursor`."""

    cursor: Cursor


@message(111)
class ListCatalogs:
    """Request: which catalogs have changed since `cursor`? The response is CatalogList."""

    cursor: Cursor


@message(112)
class CatalogList:
    """Response: the changed catalogs, and the cursor for the next request."""

    cursor: Cursor
    versions: tuple[CatalogVersion, ...] = checked(at_most(MAX_MEMBERS))


@message(113)
class GetCatalog:
    """Request for a member's catalog. The response is Catalog."""

    node: str = checked(size(NODE_ID_SIZE))


@message(114)
class Catalog:
    """Response: an announcement that its member has signed, so that any teammate can pass it on."""

    announcement: Announcement
    signature: bytes = checked(size(SIGNATURE_SIZE))


@message(115)
class GetFingerprints:
    """Request for the fingerprint of each file in a set, in the order of the files. The response is SetFollows."""

    digest: bytes = checked(size(DIGEST_SIZE))


@message(116)
class GetNeeds:
    """Request for the files of a set whose bits are set in `wanted`. The response is SetFollows."""

    digest: bytes = checked(size(DIGEST_SIZE))
    wanted: bytes = checked(at_most(MAX_NEEDS // 8))


@message(117)
class SetFollows:
    """Response with a body: fingerprints, or one line for each file."""


@message(118)
class ConfirmKept:
    """Request: which of these files, each a `Need.line` with its hash, do you keep? The response is KeptFiles."""

    lines: bytes = checked(at_most(MAX_CONFIRMED * MAX_LINE))


@message(119)
class KeptFiles:
    """Response: a bit for each file that the sender has just read back, and protects as a last copy."""

    kept: bytes = checked(at_most(MAX_CONFIRMED // 8))
