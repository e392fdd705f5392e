"""Lists the versions that would be lost with this machine, for `uninstall` and `team leave`."""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from typing import TYPE_CHECKING

from p2pmods.base.system.files import open_for_reading
from p2pmods.go.gomod.h1 import hash_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.proxy.ingest.private_module_verifier import read_go_mod

if TYPE_CHECKING:
    from collections.abc import Container

    from p2pmods.base.reports.last_copies import LastCopiesReport
    from p2pmods.go.gomod.module import ModuleVersion
    from p2pmods.node.control.store_commands import StoreCommands
    from p2pmods.store.store import Store


def last_copy_report(commands: StoreCommands, team: str | None) -> LastCopiesReport:
    """Return the versions of `LastCopies.only_here`. Blocks. Raises StoreError."""
    store, last_copies, privacy = commands.store, commands.projects.last_copies, commands.privacy

    def is_shared(path: str) -> bool:
        owner = None if privacy is None else privacy.shared.owner(path)
        return owner is not None and owner.name == team

    zips = last_copies.only_here(team, is_shared)
    needed = {(need.name, need.h1) for need in last_copies.needed_until_removed()}
    contents: dict[ModuleVersion, set[str]] = {}
    for need in zips:
        kept = store.kept.hashes(need.key)
        # The need for a public zip may have no hash.
        contents.setdefault(need.key.module, set()).update(kept & {need.h1} or kept)
    sections: defaultdict[int, list[str]] = defaultdict(list)
    for module, hashes in contents.items():
        for number, h1 in enumerate(sorted(hashes)):
            sections[number].append(f"{module.path} {module.version} {h1}\n")
            if mod_h1 := _mod_hash(store, module, h1, needed):
                sections[number].append(f"{module.path} {module.version}/go.mod {mod_h1}\n")
    return {
        "versions": list(map(str, contents)),
        "go_sum": "\n".join("".join(lines) for lines in sections.values()),
        "unconfirmed": _count_unconfirmed(commands),
    }


def _mod_hash(store: Store, module: ModuleVersion, zip_h1: str, needed: Container[tuple[str, str]]) -> str | None:
    """Return the hash of the kept go.mod that belongs to a zip. A moved tag may have changed that file too."""
    key = FileKey(module, FileKind.MOD)
    kept = store.kept.hashes(key)
    if len(kept) > 1:
        kept = kept & _mod_hashes_from_zip(store, module, zip_h1) or kept
    wanted = {h1 for h1 in kept if (str(key), h1) in needed}
    return min(wanted or kept, default=None)


def _mod_hashes_from_zip(store: Store, module: ModuleVersion, zip_h1: str) -> set[str]:
    """Return the hashes that the go.mod of a zip may have. Git may change its line endings in an archive."""
    for file in store.kept.copies(FileKey(module, FileKind.ZIP), zip_h1):
        if not store.find_damaged([file]):
            with suppress(OSError):  # The export reports an unreadable zip.
                text = read_go_mod(module, open_for_reading(file.path)) or f"module {module.path}\n".encode()
                return {hash_go_mod(text), hash_go_mod(text.replace(b"\r\n", b"\n"))}
    return set()


def _count_unconfirmed(commands: StoreCommands) -> int:
    if commands.projects.team is not None:  # Only a node that replicates knows which holders are online.
        return 0
    last_copies = commands.projects.last_copies
    zips = last_copies.irreplaceable(need for need in last_copies.needed_until_removed() if need.is_zip)
    return len({need.name for need, members in last_copies.other_holders(zips).items() if members})
