"""Plays a history on both laptops, and finds the differences that break a promise."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from simulations.go_settings.laptop import CommandFailed
from simulations.go_settings.office import open_office
from simulations.go_settings.project import Layout
from simulations.go_settings.promises import Promises

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.go.gomod.module import ModuleVersion
    from simulations.go_settings.laptop import Laptop
    from simulations.go_settings.office import Office


@dataclass(slots=True)
class Verdict:
    """Each kind of fault that p2pmods adds, with its first example. The other fields show what was tested."""

    faults: dict[str, str] = field(default_factory=dict)
    prefetched: set[str] = field(default_factory=set)  # the promised modules that `go` had not downloaded yet
    unavoidable: set[tuple[str, str]] = field(default_factory=set)  # each server and path of a permitted leak


@dataclass(slots=True)
class _Reference:
    """What `go` alone does: each step's servers and private paths, and the indexes of the steps that fail.

    With the project's settings and an empty cache, it sends `needed`, and gets the modules in `proxied` from a proxy.
    """

    requests: list[set[tuple[str, str]]] = field(default_factory=list)
    failures: set[int] = field(default_factory=set)
    needed: set[tuple[str, str]] = field(default_factory=set)
    proxied: set[ModuleVersion] = field(default_factory=set)


class _Judge:
    """Plays the steps with p2pmods, and collects the `verdict`."""

    def __init__(self, office: Office, laptop: Laptop, reference: _Reference, promises: Promises) -> None:
        self.verdict = Verdict()
        self._office = office
        self._laptop = laptop
        self._reference = reference
        self._promises = promises
        self._allowed = set(reference.needed)

    async def play(self, steps: Sequence[str]) -> None:
        for index, step in enumerate(steps):
            error = await _attempt(self._laptop, step, steps)
            if error is not None and index not in self._reference.failures:
                self.verdict.faults.setdefault(f"{step} fails", str(error))
            await self._office.pause()
            now = await self._laptop.snapshot()
            self._promises.record(step, now, has_failed=error is not None)
            self._allowed |= self._reference.requests[index]  # What `go` itself has sent is no longer a secret.
            when = f"at step {index + 2} ({step})"
            self._find_leaks(when)
            self._find_missed_prefetches(now.cached, when)
        if promised := self._promised():
            try:
                await _serve_teammate(self._office, self._laptop, promised)
            except CommandFailed as failure:
                self.verdict.faults["the teammate fails"] = str(failure)
            self._find_leaks("in a team")

    def _find_leaks(self, when: str) -> None:
        for (server, path), request in self._office.servers.take_private_paths().items():
            if (server, path) in self._allowed or (server, path) in self.verdict.unavoidable:
                continue
            if self._promises.may_send(path):
                self.verdict.unavoidable.add((server, path))
            else:
                self.verdict.faults.setdefault(f"leak to {server}", f"{request} {when}")

    def _find_missed_prefetches(self, cached: frozenset[str], when: str) -> None:
        for module in self._promised():
            if f"{module.path}/@v/{module.version}.zip" in cached:
                continue
            if self._office.servers.has_served(module):
                self.verdict.prefetched.add(str(module))
            else:
                self.verdict.faults.setdefault("not prefetched", f"{module} {when}")

    def _promised(self) -> list[ModuleVersion]:
        """Return the public modules of the last fetched commit that the node must have by now."""
        project = self._office.project
        modules = [module for module in project.required if module in self._reference.proxied]
        if project.layout.vendored:  # A commit builds by itself. Only `go mod vendor` after the merge needs modules.
            go_mod = (self._laptop.directory / "go.mod").read_text()
            modules = [module for module in modules if f"{module.path} {module.version}" in go_mod]
        return [module for module in modules if self._promises.must_prefetch(module.path)]


async def compare(history: Sequence[str]) -> Verdict:
    layout, steps = Layout.parse(history[0].split()[1:]), history[1:]
    reference = await _play_go_alone(layout, steps)
    async with open_office(layout) as office:
        laptop = office.add_laptop("ada")
        judge = _Judge(office, laptop, reference, Promises(layout, await laptop.snapshot()))
        await judge.play(steps)
    return judge.verdict


async def _play_go_alone(layout: Layout, steps: Sequence[str]) -> _Reference:
    reference = _Reference()
    async with open_office(layout) as office:
        laptop = office.add_laptop("ada", p2pmods=None)
        for index, step in enumerate(steps):
            if await _attempt(laptop, step, steps) is not None:
                reference.failures.add(index)
            reference.requests.append(set(office.servers.take_private_paths()))
        office.servers.forget_downloads()
        with suppress(CommandFailed):
            await laptop.download_everything()
        reference.needed = set(office.servers.take_private_paths())
        reference.proxied = set(filter(office.servers.has_served, office.project.published))
    return reference


async def _attempt(laptop: Laptop, step: str, steps: Sequence[str]) -> CommandFailed | None:
    try:
        await laptop.play(step, steps)
    except CommandFailed as error:
        return error
    return None


async def _serve_teammate(office: Office, laptop: Laptop, modules: Sequence[ModuleVersion]) -> None:
    """Build with `modules` on a new laptop that can get them only from this one. Raises CommandFailed."""
    invite = await laptop.create_team("git")
    await office.pause()
    office.servers.begin_outage()
    teammate = office.add_laptop("bo")
    await teammate.join(invite, "git")
    await office.pause()
    for name, text in office.project.importing(modules).items():
        (teammate.directory / name).write_text(text)
    await teammate.shell("go build")
