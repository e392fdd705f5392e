"""The lab's upstream, with a checksum database that grows and a release that comes late.

`python -m simulations.lab.workshop.growing_upstream DIRECTORY PORT` works like `simulations.lab.upstream`. Like the
real database, it records a version at its first lookup. The text comes from DIRECTORY/records/MODULE@VERSION.

It has three more queries: `grow COUNT` adds unrelated records, `withhold MODULE@VERSION` removes a version from its
module's list, and `release` puts it back.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Final

import trio

from p2pmods.go.gomod.gosumdb import PUBLIC_NAME
from p2pmods.go.gomod.module import ModuleVersion, unescape_path
from simulations.lab.upstream import LabUpstream
from simulations.lab.workshop.keys import cosigned_log

RECORDS: Final = "records"
_DATABASE: Final = f"/sumdb/{PUBLIC_NAME}/"
_SPACING: Final = 257  # Unrelated records before each new one, so that no two share a tile.


class GrowingUpstream(LabUpstream):
    def __init__(self, root: Path) -> None:
        super().__init__(root, frozenset())
        self._log = cosigned_log()
        self._unrecorded = {str(file.relative_to(root / RECORDS)) for file in (root / RECORDS).rglob("*@*")}
        self._withheld = ""

    def _run_query(self, query: str) -> object:
        match query.split():
            case ["grow", count]:
                self._log.grow(int(count))
            case ["withhold", module]:
                self._withheld = module
            case ["release"]:
                self._withheld = ""
            case _:
                return super()._run_query(query)
        return None

    def _generate(self, path: str) -> tuple[int, bytes] | None:
        if path.startswith(_DATABASE):
            self._record(path.removeprefix(f"{_DATABASE}lookup/"))
            return self._log.respond(path)
        module, _, version = self._withheld.partition("@")
        if module and path == f"/{module}/@v/list":
            listed = (self._root / module / "@v/list").read_text()
            return 200, listed.replace(f"{version}\n", "").encode()
        return None

    def _record(self, name: str) -> None:
        if name in self._unrecorded:
            self._unrecorded.remove(name)
            path, _, version = name.partition("@")
            text = (self._root / RECORDS / name).read_bytes()
            self._log.grow(_SPACING)
            self._log.add_text(ModuleVersion(unescape_path(path), version), text)


if __name__ == "__main__":
    trio.run(GrowingUpstream(Path(sys.argv[1])).serve, int(sys.argv[2]))
