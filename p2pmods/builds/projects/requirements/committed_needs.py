"""Works out the needs of committed go.mod, go.work and go.sum files."""

from __future__ import annotations

from contextlib import suppress
from functools import lru_cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

import trio

from p2pmods.base.concurrency.supervision import stop_if_cancelled
from p2pmods.base.errors import MalformedData, UserError
from p2pmods.builds.projects.git.location import module_paths
from p2pmods.builds.projects.requirements.needs import Needs, listed_needs, needs_of, toolchain_needs
from p2pmods.builds.projects.requirements.required_files import toolchain_for, toolchain_zip
from p2pmods.go.gocmd.project import (
    MAX_USES,
    GoFiles,
    Project,
    in_workspace,
    load_go_sum,
    without_replaced,
    without_stray_zips,
)
from p2pmods.go.gocmd.toolchain_selection import deciding_line
from p2pmods.go.gomod.h1 import GoSum
from p2pmods.go.gomod.modfile import parse_go_mod
from p2pmods.protocol.replication.needs import Need

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from p2pmods.builds.projects.git.commits import CommitReader, TrackedModule
    from p2pmods.go.gocmd.toolchain_pin import ToolchainPin
    from p2pmods.go.gocmd.toolchain_selection import LocalGo
    from p2pmods.go.gomod.go_line import GoLine

MAX_REST: Final = 10_000  # files


class ToolchainChoice(Protocol):
    """The settings and the `go` command that decide whether a project needs a toolchain. `local_go` blocks."""

    @property
    def environ(self) -> Mapping[str, str]: ...

    @property
    def local_go(self) -> Callable[[], LocalGo]: ...


class RestCollector:
    """Collects the needs of many modules. They have most lines of go.sum in common, so each line is parsed once."""

    def __init__(self, toolchains: ToolchainChoice) -> None:
        self.paths: set[str] = set()  # of the modules themselves
        self._toolchains = toolchains
        self._parse_mod = lru_cache(MAX_USES)(partial(parse_go_mod, is_main=True))
        self._strays: set[Need] = set()
        self._lines: set[bytes] = set()
        self._needs: dict[Need, bool] = {}  # whether a build reads each

    def needs(self) -> tuple[Need, ...]:
        """Return the needs. Zips that go.sum lists only for the tests of dependencies come last."""
        return tuple(sorted(self._needs, key=lambda need: need.is_zip and not self._needs[need]))[:MAX_REST]

    def add_stray_zips(self) -> None:
        """Add the zips of go.work.sum that no go.mod requires. An upgraded dependency may still import one."""
        self._needs |= dict.fromkeys(sorted(self._strays.difference(self._needs)), False)

    async def read(self, reader: CommitReader, modules: Sequence[TrackedModule]) -> None:
        """Add the needs of `modules`. One that is too large or malformed does not affect the others."""
        if len(self._needs) >= MAX_REST:
            return
        try:
            blobs = await reader.objects(list({blob for module in modules for blob in module.blobs}))
        except UserError:
            if len(modules) == 1:
                return
            for module in modules:
                await self.read(reader, [module])
        else:
            await trio.to_thread.run_sync(self._add, modules, blobs)

    def _add(self, modules: Sequence[TrackedModule], blobs: Mapping[str, bytes]) -> None:
        for module in modules:
            stop_if_cancelled()
            if module.member_blobs is not None:
                self._add_workspace(module, blobs)
                continue
            lines = [line for line in blobs.get(module.sum_blob, b"").split(b"\n") if line not in self._lines]
            files = {"go.mod": blobs.get(module.mod_blob, b""), "go.sum": b"\n".join(lines)}
            self.paths |= module_paths(files["go.mod"])
            with suppress(UserError):
                (listed, build), _ = needs_in(files, self._toolchains)
                self._needs |= {need: False for need in listed if need not in self._needs}
                self._needs |= dict.fromkeys(build, True)
                self._lines.update(map(_go_sum_line, listed))

    def _add_workspace(self, work: TrackedModule, blobs: Mapping[str, bytes]) -> None:
        mods = []
        for blob in work.member_blobs or ():
            with suppress(MalformedData):
                mods.append(self._parse_mod(blobs.get(blob, b"")))
        with suppress(UserError, MalformedData):
            parsed = self._parse_mod(blobs.get(work.mod_blob, b""))
            sums = without_replaced(load_go_sum(blobs.get(work.sum_blob, b""), "go.work.sum"), [parsed, *mods])
            _, toolchain = toolchain_for(parsed, [], self._toolchains.environ, self._toolchains.local_go())
            listed = listed_needs(without_stray_zips(sums, GoSum({}), in_workspace(parsed, mods)))
            if len(self._strays) < MAX_REST:
                self._strays.update(need for key, need in listed_needs(sums).items() if key not in listed)
            self._needs |= dict.fromkeys([*listed.values(), *toolchain_needs(toolchain).listed], True)


def _go_sum_line(need: Need) -> bytes:
    module = need.key.module
    return f"{module.path} {module.version}{'' if need.is_zip else '/go.mod'} {need.h1}".encode()


def needs_in(files: Mapping[str, bytes], toolchains: ToolchainChoice) -> tuple[Needs, set[GoLine]]:
    """Return the needs and deciding lines of committed go.mod, go.work and go.sum files. Blocks. Raises UserError."""
    try:
        parsed = {name: parse_go_mod(data, is_main=True) for name, data in files.items() if not name.endswith(".sum")}
    except MalformedData as error:
        raise UserError(str(error)) from error
    mods = [mod for name, mod in parsed.items() if name.endswith("go.mod")]
    work = next((mod for name, mod in parsed.items() if name.endswith("go.work")), None)
    if work is not None:
        mods = in_workspace(work, mods)
    lines = b"\n".join(data for name, data in files.items() if name.endswith(".sum"))
    sums = without_replaced(load_go_sum(lines, "go.sum"), parsed.values())
    if any(name.endswith("go.work.sum") for name in files):
        of_modules = b"\n".join(data for name, data in files.items() if name.endswith("go.sum"))
        sums = without_stray_zips(sums, load_go_sum(of_modules, "go.sum"), mods)
    _, toolchain = toolchain_for(work, mods, toolchains.environ, toolchains.local_go())
    # The flag keeps `needs_of` from looking for a vendor directory on disk.
    committed = GoFiles(None if work is None else Path("go.work"), (), (), mod_flag="readonly")
    needs = needs_of(Project(committed, mods, sums, sums), toolchain)
    builds = [[mod] for mod in mods] if work is None else [mods]  # Teammates lack a go.work that is not committed.
    return needs, {line for build in builds if (line := deciding_line(work, build))}


async def pinned_toolchains(
    reader: CommitReader, commits: Sequence[str], pins: Sequence[ToolchainPin], toolchains: ToolchainChoice
) -> tuple[Need, ...]:
    """Return the toolchains that `pins` name in `commits`. Their files are relative to the top."""
    names = [(f"{commit}:{pin.file}", pin) for commit in commits for pin in pins]
    contents: dict[str, bytes] = {}
    for name, _ in names:
        with suppress(UserError):  # A partial clone lacks the files that it has never checked out.
            contents |= await reader.objects([name])

    def find() -> tuple[Need, ...]:
        settings = dict.fromkeys(pin.setting_in(contents.get(name, b"")) for name, pin in names)
        go = toolchains.local_go()
        zips = (toolchain_zip(None, go, setting, toolchains.environ) for setting in settings if setting)
        return tuple(Need(str(key)) for key in zips if key is not None)

    return await trio.to_thread.run_sync(find)
