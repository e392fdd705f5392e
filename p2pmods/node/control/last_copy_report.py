"""Lists the versions that would be lost with this machine, for `uninstall` and `team leave`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from p2pmods.go.gomod.module import FileKey, FileKind

if TYPE_CHECKING:
    from p2pmods.base.reports.last_copies import LastCopiesReport
    from p2pmods.node.control.store_commands import StoreCommands


def last_copy_report(commands: StoreCommands, team: str | None) -> LastCopiesReport:
    """Return the versions of `LastCopies.only_here`. Blocks. Raises StoreError."""
    store, last_copies, privacy = commands.store, commands.projects.last_copies, commands.privacy

    def is_shared(path: str) -> bool:
        owner = None if privacy is None else privacy.shared.owner(path)
        return owner is not None and owner.name == team

    zips = last_copies.only_here(team, is_shared)
    needed = {(need.name, need.h1) for need in last_copies.needed()}
    lines = []
    for need in zips:
        module = need.key.module
        for key, suffix in ((need.key, ""), (FileKey(module, FileKind.MOD), "/go.mod")):
            kept = sorted(store.kept_hashes(key))
            wanted = [h1 for h1 in kept if (str(key), h1) in needed]  # After a moved tag, there may be others.
            if kept:
                lines.append(f"{module.path} {module.version}{suffix} {(wanted or kept)[0]}\n")
    return {
        "versions": [str(need.key.module) for need in zips],
        "go_sum": "".join(lines),
        "unconfirmed": _count_unconfirmed(commands),
    }


def _count_unconfirmed(commands: StoreCommands) -> int:
    if commands.projects.team is not None:  # Only a node that replicates knows which holders are online.
        return 0
    last_copies = commands.projects.last_copies
    zips = last_copies.irreplaceable(need for need in last_copies.needed() if need.is_zip)
    return len({need.name for need, members in last_copies.other_holders(zips).items() if members})
