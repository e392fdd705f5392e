"""Saves the list of projects in DATA/projects.json.

A script may use a thousand projects in a row, and the list then has megabytes. So a running node writes it only now
and then. Meanwhile it appends to a journal whatever it could not read from the projects' directories after a crash.
"""

from __future__ import annotations

import json
import os
import secrets
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from p2pmods.base.system.files import open_file, pwrite, read_regular, sync, unlink, write_atomic
from p2pmods.base.system.state_files import read_json
from p2pmods.builds.projects.git.location import Location
from p2pmods.builds.projects.known.exclusions import Exclusion, Exclusions
from p2pmods.builds.projects.known.known_project import (
    ID_SIZE,
    UNREAD,
    BuildSettings,
    Committed,
    KnownProject,
    NeedList,
)
from p2pmods.builds.projects.known.privacy_hints import PrivacyHints, Search
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.state_file import StateFile
from p2pmods.config.values.private_lists import decode_lists, encode_lists
from p2pmods.go.gocmd.build_mode import BuildMode
from p2pmods.go.gomod.go_line import GoLine
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.protocol.replication.needs import (
    MAX_NAME,
    Need,
    decode_numbers,
    encode_needs,
    encode_numbers,
    parse_need,
)

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

# Earlier releases keep only this many projects, and ignore `same_as`. So the newest entries do without it.
MAX_FULL_ENTRIES: Final = 250
_NEED_LISTS: Final = ("listed", "build", "fetched", "incoming")


class Saved(NamedTuple):
    """The contents of the file. `teams` has the private patterns of the present and the former teams."""

    projects: Sequence[KnownProject] = ()  # oldest first
    exclusions: Exclusions = Exclusions()
    teams: Mapping[str, Patterns] = {}
    stamps: Mapping[str, str] = {}  # see `Projects.stamps`


class ProjectsFile:
    """The file and its journal. The methods block, and the caller holds `state.lock`."""

    def __init__(self, data: Path) -> None:
        self.state = StateFile(data, DeclaredFile.PROJECTS)
        self._journal = data / DeclaredFile.PROJECTS_JOURNAL.file_name
        self._journal_id = ""  # The file names the journal that continues it, so that a stale one is ignored.
        self._journal_size = 0

    def read(self) -> Saved:
        """Return the contents, or an empty list. After damage, each project on that list needs confirmation."""
        saved = self.state.load(partial(_parse, self._journal), _to_json)
        self.state.log_damage()
        if saved is not None:
            return saved
        was_moved_away = os.path.lexists(f"{self.state.path}.damaged")  # An earlier release leaves no receipt.
        is_lost = self.state.damage is not None or was_moved_away
        return Saved(exclusions=Exclusions(confirmed=frozenset())) if is_lost else Saved()

    def write(self, saved: Saved) -> str | None:
        """Replace the contents, or leave that pending and return why. `saved` must not change afterward."""
        self._journal_id = ""
        journal_id = secrets.token_hex(ID_SIZE)
        self.state.save_later(lambda: {**_to_json(saved), "journal": journal_id})
        if problem := self.state.flush():
            return problem
        self._journal_id = journal_id
        self._journal_size = 0
        with suppress(OSError):
            unlink(self._journal)
        return None

    def append(self, project: KnownProject) -> bool:
        """Save how a project was used, but not its needs. Return False if the whole list must be written instead."""
        line = f"{self._journal_id} {json.dumps(_encode_use(project))}\n".encode()
        if not self._journal_id or self._journal_size + len(line) > DeclaredFile.PROJECTS_JOURNAL.limit:
            return False
        try:
            if self._journal_size:
                self._extend_journal(line)
            else:
                write_atomic(self._journal, line)
        except OSError:
            return False
        self._journal_size += len(line)
        return True

    def _extend_journal(self, line: bytes) -> None:
        descriptor = open_file(self._journal, os.O_WRONLY)
        try:
            pwrite(descriptor, self._journal_size, line)
            sync(descriptor)
        finally:
            os.close(descriptor)


def saved_directories(data: Path) -> list[Path]:
    """Return the directories of the saved projects, without a node. Raises BrokenFile."""
    parse = partial(_parse, data / DeclaredFile.PROJECTS_JOURNAL.file_name)
    saved = read_json(data / DeclaredFile.PROJECTS.file_name, DeclaredFile.PROJECTS.limit, parse)
    return [Path(project.directory) for project in (saved or Saved()).projects]


def _encode_use(project: KnownProject) -> dict[str, Any]:
    """Encode what commands and the user have said about a project."""
    return {
        "directory": project.directory,
        "at": project.at,
        "checked_out_at": project.checked_out_at,
        "real_path": project.real_path,
        "mount": project.mount,
        "missing_since": project.missing_since,
        "deleted": project.is_deleted,
        "id": project.id.hex(),
        "added": project.is_added,
        "settings_confirmed": project.is_confirmed,
        "confirmed_private": encode_lists(project.confirmed_private),
        "confirmed_paths": sorted(project.confirmed_paths),
        "has_run_get": project.has_run_get,
        "local": project.is_local,
        "private": encode_lists(project.settings.private),
        "toolchain": project.settings.toolchain,
        "modes": [mode.to_json() for mode in project.modes],
        "expired_modes": [mode.to_json() for mode in project.expired_modes],
        "location": project.location.to_json(),
    }


def _to_json(saved: Saved) -> dict[str, Any]:
    numbers: dict[Need, int] = {}
    lists = {id(needs): needs for project in saved.projects for needs in project.lists.values()}
    texts = {key: encode_numbers(needs, numbers) for key, needs in lists.items()}
    sort = cache(sorted)
    rests: dict[str, int] = {}  # The projects in one repository have the same one.
    encoded: list[dict[str, Any]] = [
        {
            **_encode_use(project),
            **{name: texts[id(project.lists[name])] for name in _NEED_LISTS},
            "go_lines": sorted(project.go_lines),
            "hints_complete": project.hints.overall_search is Search.COMPLETE,
            "search": project.hints.search.name,
            "unsearched": sort(project.committed.unsearched),
            "vendored": project.hints.is_vendored,
            "owners": sort(project.hints.owners),
            "scripted_private": ",".join(sort(project.scripted)),
            "spelled_private": None if project.committed.is_outdated else sort(project.spelled),
            "problem": project.problem,
            "stamp": saved.stamps.get(project.directory, ""),
            "rest": rests.setdefault(texts[id(project.rest)], len(rests)),
            "old": rests.setdefault(texts[id(project.committed.old)], len(rests)),
            "committed_location": project.committed.location.to_json(),
            "committed_go_lines": sorted(project.committed.go_lines),
            "committed_modules": {name: sort(paths) for name, paths in project.committed.modules.items()},
        }
        for project in saved.projects
    ]
    _omit_repeats(saved.projects, encoded)
    return {
        "projects": encoded,
        "rests": list(rests),
        "needs": encode_needs(numbers),
        "removed": [item.directory for item in saved.exclusions.items if item.is_removed],  # for earlier releases
        "exclusions": [item.to_json() for item in saved.exclusions.items],
        "confirmed": None if saved.exclusions.confirmed is None else sorted(saved.exclusions.confirmed),
        "teams": {name: str(patterns) for name, patterns in saved.teams.items()},
    }


def _omit_repeats(projects: Sequence[KnownProject], encoded: Sequence[dict[str, Any]]) -> None:
    """Empty the large values that a newer entry has too, and put the index of that entry into `same_as`."""
    newest: dict[object, int] = {}
    for index, item in reversed(list(enumerate(encoded))):
        values = {name: item[name] for name in _NEED_LISTS}
        values["committed_modules"] = tuple(projects[index].committed.modules.items())
        for name, value in values.items():
            source = newest.setdefault((name, value), index)
            if value and source != index and index < len(encoded) - MAX_FULL_ENTRIES:
                item[name] = "" if name in _NEED_LISTS else {}
                item.setdefault("same_as", {})[name] = source


def _read_journal(journal: Path, journal_id: str) -> list[Any]:
    """Return the complete entries with this ID. A crash may have cut off or damaged the last one."""
    try:
        *lines, _ = read_regular(journal, DeclaredFile.PROJECTS_JOURNAL.limit).split(b"\n")
    except FileNotFoundError:
        return []
    prefix = f"{journal_id} ".encode()
    entries = []
    for line in lines:
        if line.startswith(prefix):
            with suppress(ValueError):
                entries.append(json.loads(line.removeprefix(prefix)))
    return entries


def _entries(journal: Path, saved: Any) -> list[Any]:
    """Return the projects' entries with their omitted values, and with the changes in the journal."""
    entries = {}
    for item in saved["projects"]:
        repeats = {name: saved["projects"][index][name] for name, index in item.get("same_as", {}).items()}
        entries[item["directory"]] = item | repeats
    for use in _read_journal(journal, saved["journal"]) if "journal" in saved else ():
        item = entries.pop(use["directory"], {**use, **dict.fromkeys(_NEED_LISTS, ""), "problem": UNREAD})
        # The needs are still those from the earlier location.
        location = Location.from_json(use["location"]).including(Location.from_json(item["location"]))
        entries[use["directory"]] = {**item, **use, "location": location.to_json(), "stamp": ""}
    return list(entries.values())


def _parse(journal: Path, saved: Any) -> Saved:
    if isinstance(saved, list):
        return Saved(list(map(_parse_first_format, saved)))
    needs = list(map(parse_need, saved["needs"]))
    decode = cache(lambda text: NeedList(decode_numbers(text, needs)))  # This also makes equal lists one object.
    decode_paths = cache(lambda paths: frozenset(map(str, paths)))
    paths_in = cache(lambda *lists: frozenset(need.path for needs in lists for need in needs))
    rests = list(map(decode, saved.get("rests", ())))

    def parse_project(item: Any) -> KnownProject:
        listed, build, fetched = (decode(item[name]) for name in ("listed", "build", "fetched"))
        location = committed_location = Location.from_json(item.get("location"))
        if item.get("committed_location") != item.get("location"):
            committed_location = Location.from_json(item.get("committed_location"))
        plain = BuildMode(toolchain=str(item["toolchain"]), at=float(item["at"]))
        modules = {name: decode_paths(tuple(paths)) for name, paths in item.get("committed_modules", {}).items()}
        is_confirmed = bool(item.get("settings_confirmed"))
        scripted = decode_paths(tuple(filter(None, str(item.get("scripted_private", "")).split(","))))
        rest = rests[item["rest"]] if "rest" in item else ()
        spelled = decode_paths(tuple(item.get("spelled_private") or ()))
        # An earlier release's search has missed some patterns, so it counts only for what it has found.
        is_outdated = item.get("spelled_private") is None
        search = Search.PENDING if is_outdated else Search.__members__.get(str(item.get("search")), Search.PENDING)
        unsearched = paths_in(fetched, rest) if is_outdated else decode_paths(tuple(item["unsearched"]))
        return KnownProject(
            str(item["directory"]),
            float(item["at"]),
            BuildSettings(decode_lists(item["private"]), str(item["toolchain"])),
            listed,
            build,
            fetched,
            bool(item["added"]),
            bool(item["local"]),
            str(item["real_path"]),
            bytes.fromhex(item["id"]).ljust(ID_SIZE)[:ID_SIZE],
            rest=rest,
            modes=tuple(map(BuildMode.from_json, item.get("modes", ()))) or (plain,),
            expired_modes=tuple(map(BuildMode.from_json, item.get("expired_modes", ()))),
            go_lines=_parse_go_lines(item.get("go_lines", ())),
            problem=str(item.get("problem", "")),
            is_confirmed=is_confirmed,
            mount=str(item.get("mount", "")),
            missing_since=float(item.get("missing_since", 0)),
            is_deleted=bool(item.get("deleted")),
            confirmed_private=decode_lists(item.get("confirmed_private", item["private"] if is_confirmed else ())),
            confirmed_paths=decode_paths(tuple(item.get("confirmed_paths", ()))),
            has_run_get=bool(item.get("has_run_get")),
            hints=PrivacyHints(
                owners=decode_paths(tuple(item.get("owners", ()))),
                scripted=scripted,
                is_vendored=bool(item.get("vendored")),
                is_complete=bool(item.get("hints_complete")),
                search=search,
                spelled=spelled,
            ),
            checked_out_at=float(item.get("checked_out_at", 0)),
            location=location,
            committed=Committed(
                committed_location,
                modules,
                _parse_go_lines(item.get("committed_go_lines", ())),
                decode(item.get("incoming", "")),
                rests[item["old"]] if "old" in item else (),
                scripted,
                unsearched,
                spelled,
                is_outdated,
            ),
        )

    entries = _entries(journal, saved)
    projects = list(map(parse_project, entries))
    stamps = {str(item["directory"]): str(item.get("stamp", "")) for item in entries}
    if "exclusions" in saved:
        exclusions = list(map(Exclusion.from_json, saved["exclusions"]))
    else:
        exclusions = [Exclusion(str(name), is_removed=True) for name in saved["removed"]]
        exclusions += [Exclusion(project.real_path, is_removed=False) for project in projects if project.is_local]
    confirmed = None if saved.get("confirmed") is None else frozenset(map(str, saved["confirmed"]))
    teams = {name: Patterns(str(text)) for name, text in saved.get("teams", {}).items()}
    return Saved(projects, Exclusions(exclusions, confirmed), teams, stamps)


def _parse_go_lines(saved: Any) -> frozenset[GoLine]:
    return frozenset(GoLine(str(directive), str(version)) for directive, version in saved)


def _parse_first_format(item: Any) -> KnownProject:
    """Decode a project of data format 1, which has the files of its last build or only its zips, without hashes."""
    names = [f"{path}@{version}.{kind}" for path, version, kind in item["needs"]]
    names += [f"{module}.zip" for module in (item.get("zips") or "").split()]
    build = tuple(parse_need(f"{name} 0 ") for name in names if len(name) < MAX_NAME)
    return KnownProject(str(item["directory"]), float(item["at"]), build=build, modes=(BuildMode(),))
