"""Turns go.sum hashes into the requests that `by_hash.py` sends."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import TYPE_CHECKING

from p2pmods.go.gomod.h1 import h1_digest
from p2pmods.go.gomod.module import FileKey
from p2pmods.protocol.transfer.messages import KINDS, GetByHash

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping


def requests_for(hashes: Mapping[FileKey, str]) -> list[GetByHash]:
    """Return a request for each file that has a valid `h1:` hash."""
    return [
        GetByHash(key.module.path, key.module.version, KINDS.index(key.kind), digest)
        for key, h1 in hashes.items()
        if (digest := h1_digest(h1)) is not None
    ]


def with_distinct_names(contents: Iterable[tuple[FileKey, str]]) -> list[dict[FileKey, str]]:
    """Split names and hashes into arguments for `requests_for`. After a moved tag, one name has several hashes."""
    batches: defaultdict[int, dict[FileKey, str]] = defaultdict(dict)
    seen = Counter[FileKey]()
    for key, h1 in dict.fromkeys(contents):
        batches[seen[key]][key] = h1
        seen[key] += 1
    return list(batches.values())
