"""Read-only access to the checksum database state of this machine's `go` command.

The `go` command keeps the newest tree head that it has seen in `$GOPATH/pkg/sumdb/<name>/latest`. That file survives
`go clean -modcache`, and the head is never sent to a server. Tiles and lookup responses are in
`$GOMODCACHE/cache/download/sumdb/<name>`, and each response includes the head that was current at the time.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import MalformedData
from p2pmods.go.sumdb.note import MAX_NOTE
from p2pmods.go.sumdb.records import parse_lookup
from p2pmods.go.sumdb.tlog import TreeHead, open_head
from p2pmods.store.files.sumdb import SumdbDirectory

if TYPE_CHECKING:
    from collections.abc import Iterable

    from p2pmods.go.sumdb.note import Verifier

MAX_LOOKUPS_READ: Final = 20_000  # Cached lookup responses to read when searching for a first head.


class LocalGoState:
    """Reads the tree heads that the `go` command has saved.

    `gopath` may be a list of directories. The `go` command keeps its head under the first.
    """

    def __init__(self, verifier: Verifier, gopath: Path | None, module_cache: Path | None) -> None:
        self._verifier = verifier
        first = next((part for part in str(gopath).split(os.pathsep) if part), None) if gopath else None
        self._latest = Path(first, "pkg", "sumdb", verifier.name, "latest") if first else None
        download = module_cache / "cache" / "download" if module_cache else None
        self.directory = SumdbDirectory(download / "sumdb" / verifier.name) if download else None

    def latest(self) -> TreeHead | None:
        """Return the head saved in GOPATH, if there is one with a valid signature."""
        if self._latest is None:
            return None
        note = SumdbDirectory(self._latest.parent).read(self._latest, MAX_NOTE)
        return self._newest([note] if note else [])

    def newest_in_cache(self) -> TreeHead | None:
        """Return the newest validly signed head in the cached lookup responses.

        This reads all of them, so call it in a thread.
        """
        notes = set()
        for response in self.directory.lookups(MAX_LOOKUPS_READ) if self.directory else ():
            with contextlib.suppress(MalformedData):
                notes.add(parse_lookup(response)[1])
        return self._newest(notes)

    def _newest(self, notes: Iterable[bytes]) -> TreeHead | None:
        newest: TreeHead | None = None
        for note in notes:
            with contextlib.suppress(MalformedData):
                head = open_head(note, self._verifier)
                if newest is None or head.size > newest.size:
                    newest = head
        return newest
