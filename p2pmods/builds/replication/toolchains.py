"""Decides which Go toolchains this machine keeps for its teammates' projects.

The author of a project often needs no toolchain, and does not know which Go a teammate has. So a set only says which
release the project asks for, and each member works out what its own `go` command would download. These are the only
files that a teammate's set makes a node download from the upstream, so their number is limited.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from functools import cache, lru_cache
from itertools import chain, zip_longest
from typing import TYPE_CHECKING, Final, NamedTuple

from p2pmods.base.errors import UserError
from p2pmods.base.system.file_watch import change_stamp
from p2pmods.builds.projects.project_read_threads import DirectoryVisitor
from p2pmods.builds.projects.requirements.required_files import installed_go, toolchain_zip
from p2pmods.go.gocmd.download_settings import DownloadSettings
from p2pmods.go.gocmd.run_go import find_go
from p2pmods.go.gocmd.settings import GoSettings, env_file
from p2pmods.go.gocmd.toolchain_selection import can_switch, toolchain_name, version_key
from p2pmods.protocol.replication.go_lines import decode_go_lines
from p2pmods.protocol.replication.needs import Need

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

    from p2pmods.builds.projects.known.registry import Projects
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.projects.retention.inventory import KeptFile
    from p2pmods.go.gocmd.build_mode import BuildMode
    from p2pmods.go.gocmd.toolchain_selection import LocalGo
    from p2pmods.go.gomod.go_line import GoLine
    from p2pmods.protocol.replication.catalogs import ProjectSet

MAX_TOOLCHAINS: Final = 8  # that are kept for teammates, and that one member can cause to be downloaded in a day
MAX_DAILY_TOOLCHAINS: Final = 16  # that all members together can
TOOLCHAIN_SIZE: Final = 100 << 20  # bytes that are reserved for a zip until its size is known
_DAY: Final = 86400  # seconds


class ToolchainNeeds:
    """Works out which toolchains this machine would download. `environ` is the node's, and `clock` Unix time.

    The user's shell may have another PATH and GOTOOLCHAIN than the node, so the latest build counts if there is one.
    """

    def __init__(
        self, projects: Projects, environ: Mapping[str, str], clock: Callable[[], float], limits: ProjectLimits
    ) -> None:
        self._projects = projects
        self._environ = environ
        self._clock = clock
        self._limits = limits
        self._settings = GoSettings(environ)
        self._visitor = DirectoryVisitor(limits.directory_timeout)
        self._installed = lru_cache(maxsize=1)(lambda _stamp: _ask_go(environ))

    @property
    def state(self) -> object:
        """A value that changes with Go's settings."""
        values = self._settings.current()[0]
        return values, values.saved

    def of(self, sets: Iterable[ProjectSet]) -> dict[ProjectSet, set[Need] | None]:
        """Return the zips for each project, or None if they are unknown. Blocks."""
        modes = [mode for project in self._projects.all() for mode in project.modes]
        now = self._clock()
        modes.sort(key=lambda mode: (mode.at > now, -mode.at))  # The clock may have been ahead for some.
        settings = self._find_settings(modes)
        local_go = cache(lambda: self._find_go(modes))

        @cache
        def zips_for(line: GoLine | None, setting: str) -> set[Need] | None:
            is_named = setting.startswith("go")
            if setting == "local" or (line is None and not is_named):
                return set()
            if (local := local_go()) is None:
                return None
            if not can_switch(local):
                return set()
            try:
                key = toolchain_zip(line, local, setting, self._environ)
            except UserError:
                return None
            return set() if key is None else {Need(str(key))}

        def zips_of(item: ProjectSet) -> set[Need] | None:
            lines: Sequence[GoLine | None] = decode_go_lines(item)
            found = [zips_for(line, setting) for line in lines or [None] for setting in settings]
            return None if None in found else set[Need]().union(*filter(None, found))

        return {item: zips_of(item) for item in sets}

    def _find_settings(self, modes: Sequence[BuildMode]) -> set[str]:
        """Return the values of GOTOOLCHAIN to prepare for. `modes` are the user's builds, newest first."""
        values = self._settings.current()[0]
        if DownloadSettings.of(values).is_sumdb_off:  # `go` then accepts no downloaded toolchain.
            return set()
        if values.saved.get("GOTOOLCHAIN") and (file := env_file(self._environ)) is not None:
            with suppress(OSError):  # Builds from before `go env -w` say nothing about the next one.
                saved_at = file.stat().st_mtime
                modes = [mode for mode in modes if mode.at > saved_at]
        used = [mode.toolchain for mode in modes if mode.toolchain]
        if not used:
            return {values.get("GOTOOLCHAIN", "")}
        # A single command with another value must not leave the usual builds without their toolchain.
        return {used[0], "auto"} if "auto" in used else {used[0]}

    def _find_go(self, modes: Sequence[BuildMode]) -> LocalGo | None:
        """Return the user's `go` command, or None if it is installed but does not respond."""
        if (mode := next((mode for mode in modes if mode.goroot), None)) is not None:
            found: list[LocalGo | None] = []
            self._visitor.visit_all([mode.goroot], lambda _goroot: found.append(mode.local_go()))
            if not found:
                return None
            if found[0] is not None:  # Otherwise it has been removed.
                return found[0]
        go = find_go(self._environ)
        period = self._clock() // self._limits.reread_interval  # A version manager's script never changes.
        return self._installed((go and change_stamp(go), period))


def _ask_go(environ: Mapping[str, str]) -> LocalGo | None:
    try:
        return installed_go(environ)
    except UserError:
        return None


class _Grant(NamedTuple):
    """A download that a `member`'s project has caused at the Unix time `at`."""

    member: str
    at: float


class ToolchainQuota:
    """Chooses the toolchains to keep. It remembers its choices, because a member can change its sets at any time."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._grants: dict[Need, _Grant] = {}
        self._sizes: dict[Need, int] = {}

    def choose(
        self, wanted: Mapping[str, Collection[Need]], here: Mapping[Need, KeptFile], room: float
    ) -> dict[Need, int]:
        """Return the zips to keep in `room` bytes, with their sizes. `wanted` has them by member.

        Members take turns, each with its newest release first, so that none of them can displace the others.
        """
        now = self._clock()
        self._grants = {need: grant for need, grant in self._grants.items() if abs(now - grant.at) < _DAY}
        # Without its size, a zip that has been evicted for lack of room would be downloaded again.
        self._sizes = {need: size for need, size in self._sizes.items() if need in self._grants}
        self._sizes |= {need: file.size for need, file in here.items()}
        queues = [[(member, need) for need in _newest_first(wanted[member])] for member in sorted(wanted)]
        chosen: dict[Need, int] = {}
        for member, need in filter(None, chain(*zip_longest(*queues))):
            size = self._sizes.get(need, TOOLCHAIN_SIZE)
            if need in chosen or size > room or len(chosen) == MAX_TOOLCHAINS:
                continue
            if need in here or self._grant(member, need):
                chosen[need] = size
                room -= size
        return chosen

    def _grant(self, member: str, need: Need) -> bool:
        """Return whether the zip may be downloaded today."""
        count = sum(grant.member == member for grant in self._grants.values())
        if count < MAX_TOOLCHAINS and len(self._grants) < MAX_DAILY_TOOLCHAINS:
            self._grants.setdefault(need, _Grant(member, self._clock()))
        return need in self._grants


def _newest_first(zips: Iterable[Need]) -> list[Need]:
    versions = {need: toolchain_name(need.key.module).removeprefix("go") for need in zips}
    return sorted(versions, key=lambda need: (version_key(versions[need]), need), reverse=True)


@dataclass(frozen=True, slots=True)
class Toolchains:
    """The two decisions that a plan needs."""

    needs: ToolchainNeeds
    quota: ToolchainQuota
