"""The second phase of `p2pmods get`: have `go` load the packages through the node, which caches what they need."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.errors import FailureVerdict, UserError, printable
from p2pmods.builds.projects.requirements.required_files import installed_go, toolchain_for
from p2pmods.cli.go.package_loader import GoLoader, LoadResult
from p2pmods.cli.modules.get_download import download_plan
from p2pmods.cli.modules.get_plan import GetPlan
from p2pmods.cli.report.failures import MAX_SOURCES
from p2pmods.cli.report.session_progress import SessionProgressText
from p2pmods.cli.terminal.output import warn
from p2pmods.cli.terminal.progress import live_text
from p2pmods.go.gocmd.run_go import find_real_go, read_go_env
from p2pmods.go.gocmd.toolchain_selection import LocalGo, toolchain_module, toolchain_name
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.paths import is_toolchain
from p2pmods.go.gomod.version_list import sort_versions
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from p2pmods.base.reports.sessions import FailedDownload, SessionReport
    from p2pmods.cli.client.sessions import ProxySession

_LOCAL_SOURCES: Final = (SourceKind.STORE, SourceKind.MODULE_CACHE)
_REQUIRED_SUFFIXES: Final = (".mod", ".zip")
_NO_PACKAGE: Final = "does not contain package"
_LINUX: Final = LocalGo("", "linux", "amd64")


class Prefetcher:
    """Carries out plans in one session. Every toolchain that they need is also downloaded for `platforms`."""

    def __init__(self, session: ProxySession, scratch: Path, platforms: Sequence[LocalGo] = ()) -> None:
        self._session = session
        self._scratch = scratch
        self._platforms = platforms
        self._cached: set[FileKey] = set()  # the files that `_download` has obtained
        self._unlinked: list[ModuleVersion] = []  # those of its zips that no loader has seen yet
        self._lacking: dict[str, str] = {}  # the failures of go.sum lines that kept a module from being covered
        self._toolchains: set[str] = set()  # those that have been requested for `platforms`
        self._loaded: dict[str, LoadResult] = {}  # for the targets themselves

    def get(self, plan: GetPlan) -> dict[str, str]:
        """Download the targets in `plan`, and return the failures that affect a build."""
        failed = self._load_targets(plan, self._download(plan))
        return failed | self._download_toolchains(plan)

    def cover(self, plan: GetPlan, work: Path | None) -> str:
        """Download everything for the one module in `plan`. Return why `go` would still fail offline, or ""."""
        failed = self._download(plan)
        problems = [f"{name}: {reason}" for name, reason in failed.items()]
        if plan.projects and self._go is not None:
            [directory] = plan.projects
            with live_text(SessionProgressText(f"loading packages in {printable(directory.name)}", self._session)):
                loader = self._loader(self._go, GOWORK=str(work or "off"))
                loaded = self._loaded.get(str(directory)) or loader.load_project(directory, update=True)
            errors = [*loaded.go_errors, *loaded.gaps]
            if errors or loaded.packages:  # Other failures are those of stale go.sum lines.
                problems = list(map(self._without_url, errors))
        elif not all(plan.projects.values()):
            problems.append("only the `go` command can find its dependencies")
        if problems:
            listed = {str(key) for sums in plan.sums.values() for key in plan.files if sums.h1(key)}
            self._lacking |= {name: reason for name, reason in failed.items() if name in listed}
        problems += [f"{name}: {reason}" for name, reason in self._download_toolchains(plan).items()]
        return next(iter(problems), "")

    def interrupted(self) -> dict[str, str]:
        """Return the files that `cover` has lacked since the last call only because a source was unavailable."""
        lacking, self._lacking = self._lacking, {}
        missing = _report(self._session)["missing"] if lacking else []
        names = {item["name"] for item in missing if item.get("verdict") == FailureVerdict.UNAVAILABLE}
        return {name: reason for name, reason in lacking.items() if name in names}

    def known_public(self, modules: Iterable[ModuleVersion]) -> set[str]:
        """Return the paths of those `modules` that the node knows to be public."""
        with suppress(UserError):  # The node is an older one.
            return set(self._session.node.post("known-public", {"modules": list(map(str, modules))})["paths"])
        return set()

    def downloaded(self) -> tuple[int, int]:
        """Return the number and total size of the session's files that were not on this machine before."""
        sources = [counts for name, counts in _report(self._session)["sources"].items() if name not in _LOCAL_SOURCES]
        return sum(counts["files"] for counts in sources), sum(counts["bytes"] for counts in sources)

    def download_upgrades(self) -> None:
        """Add the zips that a project may need once it combines several targets.

        One target may import a module of which another only requires a higher version. `go list -m all` has requested
        the `.info` of every such version.
        """
        served, _ = self._session.served()
        imported = {key.module for key in served if key.kind is FileKind.ZIP and not is_toolchain(key.module.path)}
        versions: dict[str, list[str]] = {}
        for module in imported:
            versions.setdefault(module.path, []).append(module.version)
        selected = {key.module for key in served if key.kind is FileKind.INFO} - imported
        self._download_files(
            FileKey(module, FileKind.ZIP)
            for module in sorted(selected)
            if sort_versions([module.version, *versions.get(module.path, ())])[0] != module.version
        )

    def download_go_mods(self) -> None:
        """Add the go.mod of each version of which `go` requested only the `.info`, which cannot be verified."""
        served, _ = self._session.served()
        wanted = {FileKey(key.module, FileKind.MOD) for key in served if key.kind is FileKind.INFO}
        self._download_files(sorted(wanted.difference(served)))

    def checksum_files(self) -> Iterator[tuple[str, bytes]]:
        """Yield the checksum database files that `go` has verified, with their names below `cache/download`."""
        download = self._scratch / "mod" / "cache" / "download"
        for file in filter(Path.is_file, download.glob("sumdb/**/*")):
            yield file.relative_to(download).as_posix(), file.read_bytes()

    def _download(self, plan: GetPlan) -> dict[str, str]:
        plan.files = {key: None for key in plan.files if key not in self._cached}
        failed = trio.run(download_plan, plan, self._session) if plan.files or plan.queries else {}
        new = [key for key in plan.files if str(key) not in failed]
        self._cached.update(new)
        self._unlinked += [key.module for key in new if key.kind is FileKind.ZIP]
        return failed

    def _download_files(self, files: Iterable[FileKey]) -> dict[str, str]:
        return self._download(GetPlan(dict.fromkeys(files)))

    def _download_toolchains(self, plan: GetPlan) -> dict[str, str]:
        """Download the toolchains of `plan`, and those that `go` has switched to, for the other platforms."""
        if not self._platforms:
            return {}
        served, _ = self._session.served()
        zips = (key.module for key in served if key.kind is FileKind.ZIP)
        names = {toolchain_name(module) for module in zips if is_toolchain(module.path)} - self._toolchains
        local = installed_go(os.environ)
        for work, mods in plan.mods:  # Other machines do not have this one's GOTOOLCHAIN and PATH.
            name, _ = toolchain_for(work, mods, {"GOTOOLCHAIN": "auto", "PATH": ""}, local)
            names.update([name] if name else [])
        self._toolchains |= names
        # On every system, `go` checks that a release exists by requesting the `.info` of its Linux toolchain.
        self._download_files(FileKey(toolchain_module(name, _LINUX), FileKind.INFO) for name in names)
        modules = [toolchain_module(name, platform) for name in sorted(names) for platform in self._platforms]
        return self._download_files(FileKey(module, FileKind.ZIP) for module in modules)

    def _load_targets(self, plan: GetPlan, failed: dict[str, str]) -> dict[str, str]:
        """Load the packages of `plan` with `go`, and return the failures that affect a build.

        Files in `failed` that `go` does not need, such as those of a stale go.sum line, are dropped.
        """
        session, loaded = self._session, self._loaded
        optional = {str(key) for key in plan.optional}
        named = {
            module: path
            for module, path in plan.named.items()
            if not is_toolchain(module.path)  # A toolchain has packages, but needs no other module.
            and not any(str(FileKey(module, kind)) in failed for kind in (FileKind.MOD, FileKind.ZIP))
        }
        has_optional_failure = not optional.isdisjoint(failed)
        projects = [path for path, is_listed in plan.projects.items() if has_optional_failure or not is_listed]
        if not named and not projects:
            return failed
        if self._go is None:
            warn("`go` command not found, so only the modules listed in go.mod and go.sum were downloaded")
            return failed
        with live_text(SessionProgressText("loading packages", session)):
            loader = self._loader(self._go)
            for module, path in named.items():
                loaded[f"{path}@{module.version}"] = loader.load_module(
                    module, path, plan.go_versions.get(module, "")
                )
            gaps = {name: result.gaps[0] for name, result in loaded.items() if result.gaps}
            for directory in projects:
                loaded[str(directory.resolve())] = loader.load_project(directory, update=True)
        for name, gap in gaps.items():
            warn(f"`go get`, `go mod tidy` or `go install` may fail offline for {name}: {self._without_url(gap)}")
        if all(result.is_complete and result.packages for result in loaded.values()):
            return {name: reason for name, reason in failed.items() if name not in optional}
        # If no go.mod or zip is missing but a request failed, then `go` lacked a version list or a query result.
        is_refused = any(session.url in line for result in loaded.values() for line in result.go_errors)
        needed = _missing(session, _REQUIRED_SUFFIXES) or (_missing(session, ("",)) if is_refused else {})
        missing = {name: reason for name, reason in needed.items() if name not in plan.dropped}
        failed = {**missing, **failed, **_unknown_packages(loaded)}
        if not failed:
            _warn_of_go_errors(loaded)
        return failed

    @cached_property
    def _go(self) -> Path | None:
        return find_real_go(os.environ)

    def _loader(self, go: Path, **changes: str) -> GoLoader:
        environ = {**os.environ, **self._session.go_variables(os.environ), **changes}
        loader = GoLoader(go, self._session.url, self._scratch, environ)
        # `go` does not request a linked module, so only those that the node has served may be linked.
        if self._unlinked and (cache := read_go_env(go, ["GOMODCACHE"], os.environ).get("GOMODCACHE")):
            loader.link_unpacked(Path(cache), self._unlinked, toolchains=False)
            self._unlinked.clear()
        return loader

    def _without_url(self, error: str) -> str:
        """Remove the session's URL, which means nothing to the user, from an error of the `go` command."""
        text = re.sub(rf"(?:reading )?{re.escape(self._session.url)}\S* ?", "", error)
        return text.partition(" server response: ")[0].removeprefix("go: ")


def _report(session: ProxySession) -> SessionReport:
    report: SessionReport = session.node.get(f"sessions/{session.token}")
    return report


def _missing(session: ProxySession, endings: tuple[str, ...]) -> dict[str, str]:
    """Return the names with one of `endings` that the node could not serve in this session, with the reasons."""
    return {item["name"]: _reason(item) for item in _report(session)["missing"] if item["name"].endswith(endings)}


def _reason(item: FailedDownload) -> str:
    tried = [f"{source}: {reason}" for source, reason in item["tried"][:MAX_SOURCES]]
    return printable("; ".join([item["reason"].removeprefix(f"{item['name']}: "), *tried]))


def _unknown_packages(loaded: dict[str, LoadResult]) -> dict[str, str]:
    """Return the errors for import paths whose module version exists but has no such package."""
    return {name: line for name, result in loaded.items() for line in result.go_errors if _NO_PACKAGE in line}


def _warn_of_go_errors(loaded: dict[str, LoadResult]) -> None:
    """Print the errors from `go` as warnings. Every file was downloaded, so they are problems in the project."""
    for name, result in loaded.items():
        if result.go_errors:
            warn(f"downloaded all modules for {printable(name, 500)}, but `go` reports: {result.go_errors[0]}")
