"""The request for one module file, which is passed unchanged from its caller down to each source."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from p2pmods.base.concurrency.request_context import FetchPurpose

if TYPE_CHECKING:
    from p2pmods.go.gomod.module import FileKey


class FetchRequest(NamedTuple):
    """A request for the file `key`.

    `h1` is the hash in the requester's go.sum. A file with that hash is accepted even if there is no other evidence
    for it. A file with a different hash is returned only if it is verified, or if no source has the matching one.
    """

    key: FileKey
    h1: str | None = None
    cached_only: bool = False  # look only in the store and in Go's module cache
    purpose: FetchPurpose = FetchPurpose.COMMAND
