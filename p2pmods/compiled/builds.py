"""One build, and what its own go command says of it: where its cache is, and which package is which entry there."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import trio

from p2pmods.compiled.gocache import GoCache
from p2pmods.errors import P2pmodsError, UserError, printable, words
from p2pmods.protocol.compiled import MAX_NAME, STANDARD, Compiled, tag_of
from p2pmods.upstream.process import Overrun, run_bounded

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from p2pmods.compiled.limits import CompiledLimits
    from p2pmods.project.command import GoCommand

_COMPILING: Final = ("build", "install", "run", "test", "vet")
_OTHER_TOOLS: Final = ("n", "toolexec", "compiler")  # with these flags go's own compiler does not have the last word
# With these flags, and no others, go is asked again. So it finds nothing that has a trace of the project in it, as
# by -overlay, -pgo or -cover.
_SWITCHES: Final = ("trimpath", "race", "msan", "asan")
_OF_VARIANT: Final = (*_SWITCHES, "gcflags", "asmflags")
_FLAGS: Final = (*_OF_VARIANT, "tags", "buildmode", "modfile", "mod")
_SETTINGS: Final = (
    *("GOVERSION", "GOHOSTOS", "GOHOSTARCH", "GOOS", "GOARCH", "GOEXPERIMENT", "GOFIPS140", "CGO_ENABLED"),
    *("GO386", "GOAMD64", "GOARM", "GOARM64", "GOMIPS", "GOMIPS64", "GOPPC64", "GORISCV64", "GOWASM"),
)
# Of a command's environment no more is kept than go needs: no login, and no way to the network.
_KEPT: Final = re.compile(
    r"GO(?!AUTH)[A-Z0-9]+|CGO_.*|CC|CXX|FC|PKG_CONFIG.*|SDKROOT"
    r"|PATH|PATHEXT|PWD|HOME|USERPROFILE|(LOCAL)?APPDATA|XDG_(CACHE|CONFIG)_HOME|TMP|TMPDIR|TEMP|SYSTEMROOT",
    re.IGNORECASE,
)
_OF_C: Final = {"CgoFiles", "SwigFiles", "SwigCXXFiles"}
_FIELDS: Final = "ImportPath,Name,Dir,Standard,Module,Imports,CgoFiles,SwigFiles,SwigCXXFiles,Export,BuildID"


class NoCache(UserError):
    """go keeps none in a directory."""


def compiles(command: GoCommand) -> bool:
    return command.name in _COMPILING and command.flags.keys().isdisjoint(_OTHER_TOOLS)


@dataclass(frozen=True, slots=True)
class Package:
    """`paths`: of its module and of all below it, whose code it may have inlined."""

    compiled: Compiled
    paths: frozenset[str]
    is_taken: bool


@dataclass(frozen=True, slots=True)
class Listing:
    """What may be shared of a build: `packages` are in the cache, each after those below it; `missing` are not."""

    packages: list[Package]
    missing: int


@dataclass(frozen=True, slots=True)
class Build:
    """`modules` are the versions that it selects; none without -trimpath, as go's actions then name directories."""

    go: Path
    directory: Path
    flags: tuple[str, ...]
    targets: tuple[str, ...]
    environ: Mapping[str, str] = field(compare=False, repr=False)
    limits: CompiledLimits = field(compare=False)
    cache: GoCache = field(default=GoCache(Path()))
    variant: bytes = b""
    modules: frozenset[str] = frozenset()

    async def listing(self) -> Listing:
        """By -n go compiles nothing for it. Raises UserError."""
        listed = await self.ask(
            "list", "-n", "-e", "-export", "-deps", f"-json={_FIELDS}", *self.flags, *self.targets
        )
        return await trio.to_thread.run_sync(self._read, listed)

    async def why_not(self) -> str | None:
        """Why nothing is written into its cache, which a go that still downloads has not made. Raises UserError."""
        if await trio.to_thread.run_sync(self.cache.why_not) is None:
            return None
        await replace(self, environ={**self.environ, "GO111MODULE": "off"}).ask("list", "-n", "-export", "errors")
        return await trio.to_thread.run_sync(self.cache.why_not)

    async def compile(self, packages: Sequence[str]) -> None:
        """Raises UserError."""
        flags = [flag for flag in self.flags if flag != "-test"]
        await self.ask("list", "-export", "-p=1", *flags, "--", *packages)

    async def ask(self, *arguments: str) -> str:
        try:
            done = await run_bounded(
                [self.go, *arguments],
                cwd=self.directory,
                env=self.environ,
                deadline=self.limits.go,
                max_output=self.limits.listed,
            )
        except (Overrun, OSError) as error:
            raise UserError(f"go {arguments[0]}: {words(error)}") from error
        if done.status != 0:
            raise UserError(
                f"go {arguments[0]}: {printable(done.stderr[-500:].decode(errors='replace').strip(), 500)}"
            )
        return done.stdout.decode(errors="replace")

    def _read(self, listed: str) -> Listing:
        below: dict[str, frozenset[str]] = {"C": frozenset()}  # of the packages without any code of the project
        packages, missing = [], 0
        for one in _objects(listed):
            name, module, imports = one["ImportPath"], self._module_of(one), one.get("Imports", ())
            if module is None or not all(map(below.__contains__, imports)):
                continue
            own = [] if module == STANDARD else [module.partition("@")[0]]
            paths = below[name] = frozenset(own).union(*map(below.__getitem__, imports))
            # The action of a cgo package does not cover C's libraries; a program has the project's settings in it.
            if one.keys() & _OF_C or one.get("Name") == "main" or name == "unsafe":
                continue
            entry = self.cache.find(one["BuildID"], one["Export"]) if "Export" in one and "BuildID" in one else None
            if entry is None:
                missing += 1
            elif max(len(name), len(module)) <= MAX_NAME:
                compiled = Compiled(self.variant, module, name, entry.action, entry.output, entry.size)
                packages.append(Package(compiled, paths, entry.is_taken))
        return Listing(packages, missing)

    def _module_of(self, package: Mapping[str, Any]) -> str | None:
        """None for what the project itself, a `replace` or vendor/ supplied, or was compiled for a test."""
        module = package.get("Module", {})
        if " " in package["ImportPath"] or module.get("Main") or "Replace" in module:
            return None
        if package.get("Standard"):
            return STANDARD
        name = f"{module.get('Path')}@{module.get('Version')}"
        is_of_cache = "Dir" in module and Path(package.get("Dir", "")).is_relative_to(module["Dir"])
        return name if is_of_cache and name in self.modules else None


async def describe(go: Path, command: GoCommand, limits: CompiledLimits) -> Build:
    """The build that the program `go` does for `command`. Raises UserError, and of these NoCache."""
    environ = {name: value for name, value in command.environment.items() if _KEPT.fullmatch(name)}
    environ |= {"GOPROXY": "off", "GONOPROXY": "none", "GOFLAGS": "-buildvcs=false"}  # empty is go's env file's
    flags = {name: f"-{name}" for name in _SWITCHES if command.is_set(name)}
    flags |= {
        name: f"-{name}={command.flags[name]}" for name in _FLAGS if command.flags.get(name) and name not in _SWITCHES
    }
    if flags.get("mod") == "-mod=mod":
        flags["mod"] = "-mod=readonly"
    more = ("-pgo=off", *["-test"] * (command.name in ("test", "vet")))
    targets = tuple(target.partition("@")[0] for target in command.targets) or (".",)
    build = Build(go, command.directory, (*flags.values(), *more), targets, environ, limits)
    said = next(_objects(await build.ask("env", "-json", "GOCACHE", "GOCACHEPROG", *_SETTINGS)), {})
    if said.get("GOCACHEPROG") or not Path(said.get("GOCACHE", "")).is_absolute():
        raise NoCache("go keeps no build cache in a directory: GOCACHE is off, or GOCACHEPROG is set")
    variant = [*(said.get(name, "") for name in _SETTINGS), *(flags.get(name, "") for name in _OF_VARIANT)]
    modules = await trio.to_thread.run_sync(_selected, command, abandon_on_cancel=True) if "trimpath" in flags else []
    cache = GoCache(Path(said["GOCACHE"]))
    return replace(build, cache=cache, variant=tag_of("\n".join(variant)), modules=frozenset(modules))


def _selected(command: GoCommand) -> list[str]:
    with suppress(P2pmodsError, OSError):  # go says what is wrong with them
        if (files := command.find_files()) is not None:
            return [str(module) for module in files.read().selected]
    return []


def _objects(text: str) -> Iterator[dict[str, Any]]:
    """As go prints them: indented, one after the other. Raises UserError."""
    try:
        for one in text.split("\n}\n")[:-1]:
            yield json.loads(one + "}")
    except ValueError as error:
        raise UserError("go printed no JSON") from error
