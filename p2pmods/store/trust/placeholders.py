"""Tells the `.info` files that a node has made up from those of a proxy that gives no times."""

from __future__ import annotations

import hashlib

from p2pmods.go.gomod.info import placeholder_infos, timeless_infos
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.store.trust.evidence import SourceKind


def is_placeholder(key: FileKey, sha256: str, source: SourceKind) -> bool:
    """Return whether the file with this hash is a placeholder.

    A file without a time is real if it comes from the upstream, because `go` alone would get the same one.
    """
    if key.kind is not FileKind.INFO:
        return False
    real = timeless_infos(key.module) if source is SourceKind.UPSTREAM else ()
    made_up = (data for data in placeholder_infos(key.module) if data not in real)
    return any(hashlib.sha256(data).hexdigest() == sha256 for data in made_up)
