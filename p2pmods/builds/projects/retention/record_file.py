"""The form in which the record of needs is saved in DATA/last-needs.json.

Earlier releases read the same file. They ignore unknown keys, but not additional items in a list.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from p2pmods.builds.projects.known.known_project import Whereabouts
from p2pmods.builds.projects.retention.announced_files import AnnouncedFiles
from p2pmods.builds.projects.retention.needs_record import ANY_MEMBER, Entry, Member, NeedsRecord, Owner, State
from p2pmods.protocol.replication.dropped import Dropped, split_ids
from p2pmods.protocol.replication.needs import Need, decode_numbers, encode_needs, encode_numbers, parse_need

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


def encode_record(record: NeedsRecord) -> dict[str, Any]:
    """Encode a record. Many projects have the same needs, so each list and each file is saved only once."""
    lists: dict[tuple[Need, ...], int] = {}
    entries = []
    for owner, entry in record.entries.items():
        index = lists.setdefault(entry.needs, len(lists))
        entries.append([*owner, entry.state, index])
    numbers: dict[Need, int] = {}
    encoded_lists = [encode_numbers(needs, numbers) for needs in lists]
    announced = {team: _encode_announced(files, numbers) for team, files in record.announced.items()}
    checkouts = record.checkouts.items()
    return {
        "entries": entries,
        "lists": encoded_lists,
        "needs": encode_needs(numbers),
        "former": record.released,
        "checkouts": {name: _encode_checkout(item) for name, item in checkouts},
        "missing_since": {name: item.missing_since for name, item in checkouts if item.missing_since},
        "told": announced,
        "dropped": [[*member, item.serial, b"".join(item.ids).hex()] for member, item in record.dropped.items()],
    }


def decode_record(saved: Any, share: Callable[[tuple[Need, ...]], tuple[Need, ...]] = tuple) -> NeedsRecord:
    """Decode a result of `encode_record`. Other input raises one of the errors that `read_json` expects."""
    table = list(map(parse_need, saved["needs"]))
    lists = [share(decode_numbers(numbers, table)) for numbers in saved["lists"]]
    entries = {}
    for team, member, project, state, index in saved["entries"]:
        owner = Owner(*_decode_member(team, member), str(project))
        entries[owner] = Entry(lists[index], State(state))
    missing_since = saved.get("missing_since", {})
    checkouts = {
        name: _decode_checkout(item, missing_since.get(name, 0)) for name, item in saved.get("checkouts", {}).items()
    }
    announced = {team: _decode_announced(item, table) for team, item in saved.get("told", {}).items()}
    dropped = {
        _decode_member(team, member): Dropped(int(serial), _decode_ids(ids))
        for team, member, serial, ids in saved.get("dropped", ())
    }
    return NeedsRecord(entries, tuple(map(str, saved["former"])), checkouts, announced, dropped)


def _encode_checkout(item: Whereabouts) -> list[object]:
    return [item.real_path, item.at, item.is_added, item.mount, item.repository]


def _decode_checkout(saved: Any, missing_since: Any) -> Whereabouts:
    path, at, is_added, mount, repository = saved
    return Whereabouts(str(path), float(at), bool(is_added), str(mount), str(repository), float(missing_since))


def _encode_announced(files: AnnouncedFiles, numbers: dict[Need, int]) -> list[str]:
    return [encode_numbers(files.needed, numbers), encode_numbers(files.dropped, numbers), b"".join(files.sets).hex()]


def _decode_announced(saved: Any, table: Sequence[Need]) -> AnnouncedFiles:
    needed, dropped, sets = saved
    return AnnouncedFiles(frozenset(decode_numbers(needed, table)), decode_numbers(dropped, table), _decode_ids(sets))


def _decode_ids(text: str) -> tuple[bytes, ...]:
    return split_ids(bytes.fromhex(text))


def _decode_member(team: Any, member: Any) -> Member:
    if team and len(bytes.fromhex(member).hex()) != len(ANY_MEMBER):
        raise ValueError("invalid member")
    return str(team), str(member)
