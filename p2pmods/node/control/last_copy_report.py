"""Lists the versions that would be lost with this machine, for `uninstall` and `team leave`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.go.gomod.module import FileKey, FileKind

if TYPE_CHECKING:
    from p2pmods.base.reports.last_copies import LastCopiesReport
    from p2pmods.builds.projects.last_copies import LastCopies
    from p2pmods.store.store import Store


def last_copy_report(store: Store, last_copies: LastCopies, team: str | None) -> LastCopiesReport:
    """Return the versions of `LastCopies.only_here`. Blocks. Raises StoreError."""
    zips = last_copies.only_here(team)
    needed = {(need.name, need.h1) for need in last_copies.needed()}
    lines = []
    for need in zips:
        module = need.key.module
        for key, suffix in ((need.key, ""), (FileKey(module, FileKind.MOD), "/go.mod")):
            kept = sorted(store.kept_hashes(key))
            wanted = [h1 for h1 in kept if (str(key), h1) in needed]  # After a moved tag, there may be others.
            if kept:
                lines.append(f"{module.path} {module.version}{suffix} {(wanted or kept)[0]}\n")
    return {"versions": [str(need.key.module) for need in zips], "go_sum": "".join(lines)}
