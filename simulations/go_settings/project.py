"""A company's project on its Git host, and the modules that it imports."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.module import ModuleVersion
from simulations.go_settings.servers import is_private

if TYPE_CHECKING:
    from collections.abc import Iterable

    from simulations.go_settings.servers import Servers

# The company's prefix, and that of the other public modules. On GitHub, the two differ only in their last letters.
OWNERS: Final = {
    "company": ("git.corp.example", "git.open.example"),
    "github": ("github.com/corp", "github.com/corpus"),
}
REMOTES: Final = {
    "https": "https://{host}/{path}",
    "https-user": "https://ada@{host}/{path}.git",
    "scp": "git@{host}:{path}.git",
    "ssh": "ssh://git@{host}/{path}.git",
    "ssh-port": "ssh://git@{host}:2222/{path}.git",
}
_UNRELATED_REMOTE: Final = "https://git.agency.example/app"
_LICENSE: Final = {"LICENSE": "This code is available under the Apache License, version 2.\n"}


@dataclass(frozen=True, slots=True)
class Layout:
    """What a project's files show about the owner of its private modules."""

    host: str = "company"  # a key of OWNERS
    remote: str = ""  # a key of REMOTES if the repository has that owner
    owned_path: bool = False  # whether the module path has that owner
    licensed: bool = False
    licensed_libraries: bool = False  # the private ones; public modules always have a license
    vendored: bool = False

    @classmethod
    def parse(cls, words: Iterable[str]) -> Layout:
        """Read words such as `remote=scp` and `vendored`."""
        values = dict(word.partition("=")[::2] for word in words)
        return cls(values.pop("host", "company"), values.pop("remote", ""), **dict.fromkeys(values, True))

    @property
    def owner(self) -> str:
        return OWNERS[self.host][0]

    def owner_of(self, path: str) -> str:
        return next(owner for owner in OWNERS[self.host] if path.startswith(f"{owner}/"))

    def path(self, kind: str, number: int) -> str:
        """Return the path of a module that is `private`, `opened` to everyone by the same owner, or `public`."""
        owner = OWNERS[self.host][kind == "public"]
        suffix = "" if self.host == "github" else ".git"  # With it, `go` needs no web server to find the repository.
        return f"{owner}/{kind}{number}{suffix}"


class Project:
    """The remote repository. `required` has the modules of its last commit, and `published` those of all commits."""

    def __init__(self, layout: Layout, servers: Servers) -> None:
        self.layout = layout
        self.required: list[ModuleVersion] = []
        self.published: list[ModuleVersion] = []
        self.directory = servers.git.root / "app"
        host, _, path = f"{layout.owner}/app".partition("/")
        self.url = REMOTES[layout.remote].format(host=host, path=path) if layout.remote else _UNRELATED_REMOTE
        self._servers = servers

    def push(self, changes: Iterable[str]) -> None:
        """Commit as a teammate would. KIND imports a new module, and +KIND upgrades the first one of that kind."""
        for change in changes:
            if change.startswith("+"):
                old = self.first(change[1:])
                new = self.publish(ModuleVersion(old.path, f"v1.{len(self.published)}.0"))
                self.required[self.required.index(old)] = new
            else:
                self.required.append(self.publish_new(change))
        files = self.importing(self.required) | {"Makefile": "DO = go build\nall:\n\t@$(DO)\n"}
        if self.layout.licensed:
            files |= _LICENSE
        if self.layout.vendored:
            files |= self._vendor()
        self._servers.git.commit(self.directory.name, files)

    def first(self, kind: str) -> ModuleVersion:
        return next(module for module in self.required if f"/{kind}" in module.path)

    def publish_new(self, kind: str) -> ModuleVersion:
        return self.publish(ModuleVersion(self.layout.path(kind, len(self.published)), "v1.0.0"))

    def importing(self, modules: Iterable[ModuleVersion]) -> dict[str, str]:
        """Return the files of a main module that imports `modules`."""
        modules = sorted(modules, key=str)
        path = f"{self.layout.owner}/app" if self.layout.owned_path else "app"
        requires = "".join(f"require {module.path} {module.version}\n" for module in modules)
        return {
            "go.mod": f"module {path}\n\ngo 1.21\n\n{requires}",
            "go.sum": "".join(self._servers.sums[module] for module in modules),
            "app.go": "package app\n" + "".join(f'import _ "{module.path}"\n' for module in modules),
        }

    def publish(self, module: ModuleVersion) -> ModuleVersion:
        self._servers.publish(module, self._sources(module) | {"go.mod": f"module {module.path}\n\ngo 1.21\n"})
        self.published.append(module)
        return module

    def _sources(self, module: ModuleVersion) -> dict[str, str]:
        has_license = self.layout.licensed_libraries or not is_private(module.path)
        return {"lib.go": f"package lib // {module.version}\n"} | (_LICENSE if has_license else {})

    def _vendor(self) -> dict[str, str]:
        files = {"vendor/modules.txt": ""}
        for module in sorted(self.required, key=str):
            files["vendor/modules.txt"] += f"# {module.path} {module.version}\n## explicit; go 1.21\n{module.path}\n"
            files |= {f"vendor/{module.path}/{name}": text for name, text in self._sources(module).items()}
        return files
