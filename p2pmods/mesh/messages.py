"""Messages that help nodes reach each other: introductions, relayed zips, names; and withdrawal reports."""

from __future__ import annotations

import re
from typing import Final

import attrs

from p2pmods.config.machine_names import is_machine_name
from p2pmods.gomod.zipdirectory import MAX_ZIP
from p2pmods.protocol.identity.key import NODE_ID_SIZE
from p2pmods.protocol.identity.records import MAX_ENDPOINTS, MAX_RECORD, Endpoint
from p2pmods.protocol.transfer.messages import MAX_PATH, MAX_VERSION, SHA256_SIZE, TOKEN_SIZE, GetByHash
from p2pmods.protocol.wire.codec import at_most, between, message, size

_VERSION: Final = re.compile(r"[0-9A-Za-z.+-]{1,32}")


@message(17)
class FetchFor:
    """Request to a director: get me a zip from `node`, which I cannot reach, from `offset` on. Answered like GetFile.

    Either `sha256` names a whole zip, or `token` one that `node` is still receiving.
    """

    node: str = attrs.field(validator=size(NODE_ID_SIZE))
    path: str = attrs.field(validator=at_most(MAX_PATH))
    version: str = attrs.field(validator=at_most(MAX_VERSION))
    offset: int = attrs.field(validator=between(0, MAX_ZIP))
    sha256: bytes | None = attrs.field(validator=size(SHA256_SIZE))
    token: bytes | None = attrs.field(validator=size(TOKEN_SIZE))

    def __attrs_post_init__(self) -> None:
        if (self.sha256 is None) is (self.token is None):
            raise ValueError("exactly one of sha256 and token must be set")


@message(18)
class FindFor(GetByHash):
    """Request to a director: get me this file from anybody that you reach. Answered as GetByHash."""


# Outcomes of an introduction.
LINKED: Final = 0
NOT_HERE: Final = 1  # the director has no link to that node
UNREACHED: Final = 2  # that node dialled, but could not connect


@message(14)
class Introduce:
    """Request to a director: ask `node` to dial me. `record` is my signed record. Answered by Introduced."""

    node: str = attrs.field(validator=size(NODE_ID_SIZE))
    record: bytes = attrs.field(validator=at_most(MAX_RECORD))


@message(15)
class DialFor:
    """Request from a director: dial the node of this record at these of its addresses. Answered by Introduced."""

    record: bytes = attrs.field(validator=at_most(MAX_RECORD))
    endpoints: tuple[Endpoint, ...] = attrs.field(validator=at_most(MAX_ENDPOINTS))


@message(16)
class Introduced:
    """Answer: LINKED, NOT_HERE or UNREACHED."""

    outcome: int = attrs.field(validator=between(LINKED, UNREACHED))


def _check_version(_: object, __: object, version: str) -> None:
    if not _VERSION.fullmatch(version):
        raise ValueError("invalid version")


def _check_name(_: object, __: object, name: str | None) -> None:
    if name and not is_machine_name(name):
        raise ValueError("invalid machine name")


@message(30)
class Identify:
    """Notice over each new link: the sender's version of p2pmods, and what its machine is called.

    `name` is "" for a machine without one, and None for a receiver that is not to know it.
    """

    version: str = attrs.field(validator=_check_version)
    name: str | None = attrs.field(validator=_check_name)


@message(32)
class WithdrawalReport:
    """Notice: the sender's upstream refuses this version. The receiver checks that with its own upstream."""

    path: str = attrs.field(validator=at_most(MAX_PATH))
    version: str = attrs.field(validator=at_most(MAX_VERSION))
