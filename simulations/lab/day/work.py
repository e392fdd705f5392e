"""A team's random day of work with `git` and `go`, and the record of it from which the checks are derived."""

from __future__ import annotations

import hashlib
import shutil
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.lab.day.catalog import GO_LINE, VERSIONS, Package, go_mod, go_source
from simulations.lab.day.company import ON_GITHUB, OWNERS, ROUTES, Via
from simulations.lab.day.laptop import under_run
from simulations.lab.day.library import Library, host_public_libraries
from simulations.lab.day.site import Place
from simulations.lab.day.trouble import NO_TROUBLE, Kind, Trouble
from simulations.lab.day.twin import Comparison, Detour, Job, Promise, compare, restore_module_files
from simulations.lab.day.twin_rules import needed_detour
from simulations.lab.workstation import TEAM, find_invite
from simulations.virtual.git_repos import GitHost, git

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterator, Sequence
    from pathlib import Path

    from simulations.lab.day.catalog import Catalog
    from simulations.lab.day.site import Site
    from simulations.lab.workstation import Workstation

    Action = Callable[[Workstation], None]

COPY_TIME: Final = 120.0  # Seconds that online members get to copy a module.
RECONNECT_TIME: Final = 30.0  # Seconds that a machine gets to find its team after it has moved.
RELEASES: Final = 3  # The number of newest release tags that must build.
_REPOSITORIES: Final = ("api", "web")
_FORK: Final = "web"  # Clones of this repository have a second remote, `upstream`.
_PRIVATE_LIBRARIES: Final = tuple(f"{owner}/lib{number}" for owner in OWNERS for number in range(2))
_NESTED_MODULE: Final = "worker"  # The directory of each repository's second module, which no member builds.
_COMMIT: Final = "git add -A && git commit -q --allow-empty -m change"
_QUERIES: Final = ("go list -m all", "go list -m -u all", "go mod download", "go mod tidy", "go mod graph")


@dataclass(frozen=True, slots=True)
class Command:
    """A command line, and a copy of the directory in which it runs. `kind` groups the results."""

    kind: str
    line: str
    source: Path


@dataclass(frozen=True, slots=True)
class Run:
    """A command that `member` ran, or that its work makes necessary. `step` is its line in the history."""

    command: Command
    member: Workstation
    step: int


class Workday:
    """Does the work and records it. The methods that take a member are the things that a member can do.

    `runs` has the commands that must work later, and `builds` the command with which each member last built each of
    its directories. Neither depends on any output of p2pmods. A command that fails raises BenchFailed.
    `comparisons` has every `go` command of the member that has a twin. `team_only` has the modules in
    use that no host has, each with the version that the team has a copy of. With `is_alone`, the members
    form no team.
    """

    def __init__(self, site: Site, catalog: Catalog, rng: random.Random, *, has_vpn: bool, is_alone: bool) -> None:
        self.history: list[str] = []
        self.runs: list[Run] = []
        self.builds: dict[Workstation, dict[Path, str]] = {member: {} for member in site.members}
        self.comparisons: list[Comparison] = []
        self.team_only: list[Package] = []
        self.ci_value = ""
        self.build_line = catalog.build
        self._site = site
        self._catalog = catalog
        self._rng = rng
        self.is_alone = is_alone
        self._online_places = [Place.OFFICE, Place.HOME] if has_vpn else [Place.OFFICE]
        self._start = time.monotonic()
        self._moved_at = -RECONNECT_TIME
        self._private = [
            Package(path + "/sub" * (number % 2), VERSIONS) for number, path in enumerate(_PRIVATE_LIBRARIES)
        ]
        self._published: list[tuple[Workstation, Package]] = []
        self._names = 0

    def note(self, who: str, text: str) -> None:
        """Add a line to the history."""
        self.history.append(f"{len(self.history) + 1:3} {time.monotonic() - self._start:4.0f} s  {who}: {text}")

    def compare(self, jobs: Sequence[Job], trouble: Trouble = NO_TROUBLE) -> Comparison:
        """Run commands at once on the twin and its member, and record the results, even if they are failures.

        A command that needs the member's other route is then repeated with that detour. Return the last comparison.
        """
        comparison = self._compare(jobs, trouble, None)
        for job, pair in zip(jobs, comparison.pairs, strict=True):
            if detour := needed_detour(comparison, pair):
                restore_module_files(job.directory, pair.before)
                self._compare([job], trouble if detour is Detour.TO_NODE else NO_TROUBLE, detour)
        return self.comparisons[-1]

    def compare_under_run(self, job: Job, trouble: Trouble = NO_TROUBLE) -> Comparison:
        """Like `compare`, but the member puts `p2pmods run --` before the command."""
        return self._compare([job], trouble, Detour.TO_NODE)

    def _compare(self, jobs: Sequence[Job], trouble: Trouble, detour: Detour | None) -> Comparison:
        prefix = f"{detour} " if detour else ""
        lines = " & ".join(f"{job.directory.name}$ {prefix}{job.line}" for job in jobs)
        self.note(self._site.twinned.name, lines if trouble.kind is Kind.NONE else f"{lines} ({trouble})")
        self.comparisons.append(compare(self._site, len(self.history), jobs, trouble, detour))
        return self.comparisons[-1]

    def begin(self) -> None:
        """Fill the Git host, and set up each machine with one command."""
        host = GitHost(self._site.repositories)
        host_public_libraries(self._site.repositories, self._catalog)
        for path in _PRIVATE_LIBRARIES:
            for version in VERSIONS:
                files = {"go.mod": go_mod(path), "lib.go": go_source("lib"), "sub/sub.go": go_source("sub")}
                host.commit(path, {**files, "VERSION": version}, version)
        for name in _REPOSITORIES:
            self.create_repository(name)
        if self.is_alone:
            for member in self._site.members:
                self.note(member.name, "p2pmods on")
                member.p2pmods("on", "--yes")
        else:
            self._form_team()

    def _form_team(self) -> None:
        first, *others = self._site.members
        invite = find_invite(
            self._set_up(first, "team", "create", TEAM, "--private", self._site.conventions.patterns)
        )
        for member in others:
            self._set_up(member, "join", invite)
        self.ci_value = first.p2pmods("team", "invite", "--ci", "ci", "--address", self._site.desktop.host.address)
        self.ci_value = self.ci_value.split()[-1]

    def _set_up(self, member: Workstation, *arguments: str) -> str:
        via = self._site.via[member]
        self.note(member.name, f"is on the {via} route")
        flags = ["--private-via", via] if via is Via.GIT else []  # Older versions lack the flag.
        return member.p2pmods(*arguments, *flags, "--yes")

    def work(self, steps: int) -> Iterator[None]:
        """Let random members do random things, and yield after each. No kind repeats until all have come up."""
        actions = [*self._coding(), self.tag, self.branch, self.fetch, self.fetch, self.clean, self.move, self.move]
        for action in self._deal(actions, steps):
            action(self._rng.choice(self._site.online()))
            yield

    def work_late(self, steps: int) -> None:
        """Like `work`, but only with things that the member's own machine can repeat without time for copying."""
        for action in self._deal(self._coding(), steps):
            action(self._rng.choice(self._site.online()))

    def _coding(self) -> list[Action]:
        in_repository = [self.add, self.add, self.upgrade, self.query, self.generate]
        return [*in_repository, self.run_tool, self.try_module, self.use_modfile, self.use_workspace, self.publish]

    def _deal(self, actions: Sequence[Action], steps: int) -> Iterator[Action]:
        deck: list[Action] = []
        for _ in range(steps):
            deck = deck or self._rng.sample(actions, len(actions))
            yield deck.pop()

    def gather(self) -> None:
        """Bring every member online, and record the tags and branches that the members' clones have."""
        self._reconnect()
        for member in self._site.members:
            for clone in (member.directory / "src" / name for name in _REPOSITORIES):
                if clone.exists():
                    self._record_refs(member, clone)

    def snapshot(self, directory: Path) -> Path:
        """Return a copy of the files in `directory`. Equal directories have the same copy."""
        files = [file for file in sorted(directory.rglob("*")) if file.is_file() and ".git" not in file.parts]
        contents = [(file.relative_to(directory), file.read_bytes()) for file in files]
        copy = self._site.base / "sources" / hashlib.sha256(repr(contents).encode()).hexdigest()[:8]
        if not copy.exists():
            shutil.copytree(directory, copy, ignore=shutil.ignore_patterns(".git"))
        return copy

    def add(self, member: Workstation) -> None:
        clone = self.pull(member)
        self._add_dependency(member, clone, [*self._catalog.libraries, *self._private * 2])
        self.build(member, clone)
        self.push(member, clone)

    def upgrade(self, member: Workstation) -> None:
        clone = self.pull(member)
        package = self._rng.choice(self._imported(clone))
        self.go(
            member, clone, "upgrade", f"go get {package.path}@{self._rng.choice(['latest', package.versions[-1]])}"
        )
        self.go(member, clone, "upgrade", "go mod tidy")
        self.build(member, clone)
        self.push(member, clone)

    def branch(self, member: Workstation) -> None:
        clone = self.pull(member)
        self.shell(member, clone, f"git switch -q -c {self.name('feature')}")
        self._add_dependency(member, clone, [*self._catalog.libraries, *self._private * 2])
        self.build(member, clone)
        self.shell(member, clone, f"{_COMMIT} && git push -q origin HEAD && git switch -q main")

    def tag(self, member: Workstation) -> None:
        clone, version = self.pull(member), self.name("v2.0.")
        self.shell(member, clone, f"git tag {version} && git push -q origin {version}")

    def fetch(self, member: Workstation) -> None:
        """Fetch a commit of the contributor's with a new dependency, and do not build it."""
        clone, contributor = self.pull(member), self._site.contributor
        work = contributor.directory / "src" / clone.name
        targets = [("origin", "main"), ("origin", self.name("bot")), ("upstream", "main")]
        remote, branch = self._rng.choice(targets if clone.name == _FORK else targets[:-1])
        self.shell(contributor, work, f"git fetch -q {remote} && git reset -q --hard {remote}/main")
        self._add_dependency(contributor, work, self._catalog.libraries)
        self.shell(contributor, work, f"{_COMMIT} && git push -q {remote} HEAD:refs/heads/{branch}")
        self.shell(member, clone, "git fetch -q --all")

    def query(self, member: Workstation) -> None:
        clone = self.pull(member)
        self.go(member, clone, "query", self._rng.choice(_QUERIES))
        self.push(member, clone)

    def generate(self, member: Workstation) -> None:
        clone = self.pull(member)
        (clone / "generate.go").write_text(f"package app\n\n//go:generate go run -n {self._tool()}\n")
        self.go(member, clone, "tool", "go generate ./...")
        self.push(member, clone)

    def run_tool(self, member: Workstation) -> None:
        verb = self._rng.choice(["run", "install"])
        self.go(member, self._directory(member, "empty"), "tool", f"go {verb} -n {self._tool()}")

    def install_private_tool(self, member: Workstation) -> None:
        """Install a new private tool with a private dependency. No go.sum lists either of them."""
        routes = self._rng.sample(ROUTES, 2)
        tool, library = (Library(self._site.repositories, self.name(f"{route}tool")) for route in routes)
        version = VERSIONS[0]
        library.release(version)
        requirements = f"{go_mod(tool.path)}require {library.path} {version}\n"
        tool.commit({"go.mod": requirements.encode(), "main.go": go_source("main", library.path).encode()}, version)
        directory = self._directory(member, "empty")
        argument = f"{tool.path}@{self._rng.choice(['latest', version])}"
        self.shell(member, directory, f"go install {argument}")
        self._record(member, directory, "private tool", f"go install -n {argument}")

    def try_module(self, member: Workstation) -> None:
        """Use a public and a private package in a new module outside Git."""
        directory = self._module(self._directory(member, "scratch"))
        authors = [member] if self.is_alone else self._site.online()
        published = [package for author, package in self._published if author in authors]
        if published:  # Only a teammate has such a module.
            time.sleep(max(self._moved_at + RECONNECT_TIME - time.monotonic(), 0))
        for packages in (self._catalog.libraries, published or self._private):
            self._add_dependency(member, directory, packages)
        self.build(member, directory)

    def use_modfile(self, member: Workstation) -> None:
        directory = self._module(self._directory(member, "tools"))
        shutil.copy(directory / "go.mod", directory / "tools.mod")
        self.go(member, directory, "tool", f"go get -modfile=tools.mod -tool {self._tool()}")
        self.build(member, directory, "go build -n -modfile=tools.mod tool")

    def use_workspace(self, member: Workstation) -> None:
        directory = self._directory(member, "workspace")
        for name in ("a", "b"):
            self._add_dependency(member, self._module(directory / name), self._catalog.libraries)
        self.shell(member, directory, "go work init a b")
        self.build(member, directory, self.build_line.replace("./...", "./a/... ./b/..."))

    def publish(self, member: Workstation) -> None:
        """Publish a private module that is on no Git host."""
        directory = self._module(self._directory(member, "widget"))
        package = Package(f"{ON_GITHUB}/{directory.name}", VERSIONS[:1])
        self.shell(member, directory, f"git init -q && {_COMMIT}")
        self.note(member.name, f"p2pmods publish {VERSIONS[0]} {directory.name}")
        member.p2pmods("publish", VERSIONS[0], str(directory))
        self._published.append((member, package))
        self.team_only.append(package)
        line = f"go mod download {package.path}@{VERSIONS[0]}"
        self._record(member, self._directory(member, "empty"), "published", line)

    def needs_published(self, command: Command) -> bool:
        packages = [package for _, package in self._published]
        return command.kind == "published" or bool(_imports_among(packages, command.source))

    def clean(self, member: Workstation) -> None:
        for cache in self._rng.sample(["go", "p2pmods"], self._rng.randint(1, 2)):
            if cache == "go":
                self.clean_module_cache(member)
            else:
                self._clean_node(member)

    def _clean_node(self, member: Workstation) -> None:
        """Run `p2pmods clean`, by which the member gives up the modules that no project needs anymore."""
        self.note(member.name, "p2pmods clean")
        modules = member.data / "modules"
        zips = list(modules.rglob("*.zip"))
        member.p2pmods("clean")
        names = (file.relative_to(modules).with_suffix("").as_posix() for file in zips if not file.exists())
        versions = (name.replace("!", "").replace("/@v/", " ") for name in names)
        needed = "".join(map(_sums_in, self.builds[member]))  # Freeing one of these excuses no failure.
        if freed := [version for version in versions if f"{version} h1:" not in needed]:
            self.runs[:] = [run for run in self.runs if run.member is not member or not _may_need(run.command, freed)]

    def clean_module_cache(self, member: Workstation) -> None:
        if member is self._site.twinned:
            self._succeed_beside_twin(Job(self._directory(member, "empty"), "go clean -modcache"))
        else:
            self.shell(member, member.directory, "go clean -modcache")

    def move(self, _: Workstation) -> None:
        """Move one laptop. One that was offline comes back first."""
        self._reconnect()
        laptop = self._rng.choice([member for member in self._site.members if member is not self._site.desktop])
        places = [place for place in (*self._online_places, Place.OFFLINE) if place is not self._site.places[laptop]]
        self.go_to(laptop, self._rng.choice(places))

    def go_to(self, member: Workstation, place: Place) -> None:
        self.note(member.name, f"is now {place}")
        self._site.move(member, place)
        self.expect_reconnect()

    def expect_reconnect(self) -> None:
        """Give a node that has moved or restarted time to find its team, before any command needs a teammate."""
        self._moved_at = time.monotonic()

    def _reconnect(self) -> None:
        for member in self._site.members:
            if self._site.places[member] is Place.OFFLINE:
                self.go_to(member, self._rng.choice(self._online_places))

    def create_repository(self, name: str) -> None:
        """Let the contributor create a repository with two modules and a release that needs older dependencies."""
        contributor = self._site.contributor
        remotes = {"origin": name, "upstream": f"{name}-upstream"} if name == _FORK else {"origin": name}
        work = self._module(contributor.directory / "src" / name)
        contributor.shell("git init -q -b main", work)
        libraries = self._rng.sample(self._catalog.libraries, 3)
        self._import(contributor, self._module(work / _NESTED_MODULE), libraries[0], libraries[0].versions[0])
        self._import(contributor, work, libraries[1], libraries[1].versions[0])
        contributor.shell(f"{_COMMIT} && git tag v1.0.0", work)
        for package in (libraries[1], libraries[2], self._rng.choice(self._private)):
            self._import(contributor, work, package, package.versions[1])
        contributor.shell(f"go mod tidy && {_COMMIT}", work)
        for remote, repository in remotes.items():
            self.host_repository(repository)
            contributor.shell(
                f"git remote add {remote} {repository_url(repository)} && git push -q --tags {remote} main", work
            )

    def host_repository(self, name: str) -> None:
        """Create an empty repository on GitHub."""
        bare = self._site.repositories / ON_GITHUB / name / ".git"
        bare.mkdir(parents=True)
        git(bare, "init", "-q", "--bare", "-b", "main")
        git(bare, "config", "http.receivepack", "true")

    def push(self, member: Workstation, clone: Path) -> None:
        self.shell(member, clone, f"{_COMMIT} && git push -q origin HEAD")

    def pull(self, member: Workstation, name: str = "") -> Path:
        """Clone or update a repository, by default a random one. Build it, and return its directory."""
        name = name or self._rng.choice(_REPOSITORIES)
        clone = member.directory / "src" / name
        if clone.exists():
            self.shell(member, clone, "git pull -q --ff-only")
        else:
            self.shell(member, member.directory, f"git clone -q {repository_url(name)} src/{name}")
            if name == _FORK:
                self.shell(member, clone, f"git remote add -f upstream {repository_url(f'{name}-upstream')}")
        self.build(member, clone)
        return clone

    def _record_refs(self, member: Workstation, clone: Path) -> None:
        tags = member.shell("git tag --sort=-version:refname", clone).stdout.split()[:RELEASES]
        branches = member.shell("git for-each-ref --format='%(refname)' refs/remotes", clone).stdout.split()
        for kind, ref in [("release tag", tag) for tag in tags] + [("fetched branch", name) for name in branches]:
            tree = self._directory(member, "tree")
            member.shell(f"git archive {ref} | tar -x -C {tree}", clone)
            self.note(member.name, f"has {ref} in {clone.name}")
            self._record(member, tree, kind, self.build_line)
            self._record(member, tree / _NESTED_MODULE, "nested module", self.build_line)

    def _imported(self, directory: Path) -> list[Package]:
        return _imports_among([*self._catalog.libraries, *self._private], directory)

    def _add_dependency(self, machine: Workstation, directory: Path, packages: Sequence[Package]) -> None:
        imported = self._imported(directory)
        package = self._rng.choice([package for package in packages if package not in imported] or packages)
        versions = package.versions[-1:] if package in imported else package.versions
        self._import(machine, directory, package, self._rng.choice(versions))

    def _import(self, machine: Workstation, directory: Path, package: Package, version: str) -> None:
        (directory / f"{self.name('import')}.go").write_text(go_source("app", package.path))
        self.go(machine, directory, "add", f"go get {package.path}@{version}")

    def _tool(self) -> str:
        tool = self._rng.choice(self._catalog.tools)
        return f"{tool.path}@{self._rng.choice(tool.versions)}"

    def name(self, prefix: str) -> str:
        """Return a name that is unique in this day."""
        self._names += 1
        return f"{prefix}{self._names}"

    def project(self, prefix: str, *imports: str, go_line: str = GO_LINE) -> Path:
        """Create a module outside Git for the member that has a twin."""
        return self._module(self._directory(self._site.twinned, prefix), *imports, go_line=go_line)

    def replace_locally(self, project: Path, module: str, name: str) -> None:
        """Replace a dependency of such a module with the new subdirectory `name`."""
        (project / name).mkdir()
        (project / name / "go.mod").write_text(go_mod(module))
        (project / name / "lib.go").write_text(go_source("lib"))
        self.shell(self._site.twinned, project, f"go mod edit -replace {module}=./{name}")

    def change_as(self, author: Workstation, project: Path, line: str) -> None:
        """Let someone else run a command in a copy of such a module, and bring the changes back."""
        copy = shutil.copytree(project, author.directory / "src" / self.name("copy"))
        self.note(author.name, f"{copy.name}$ {line}, and {self._site.twinned.name} gets the changed files")
        author.shell(line, copy)
        shutil.copytree(copy, project, dirs_exist_ok=True)

    def _directory(self, member: Workstation, prefix: str) -> Path:
        directory = member.directory / "src" / self.name(prefix)
        directory.mkdir(parents=True)
        return directory

    def _module(self, directory: Path, *imports: str, go_line: str = GO_LINE) -> Path:
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "go.mod").write_text(go_mod(f"{ON_GITHUB}/{directory.name}", go_line))
        (directory / "app.go").write_text(go_source("app", *imports))
        return directory

    def build(self, member: Workstation, directory: Path, line: str = "") -> None:
        self.builds[member][directory] = line or self.build_line
        self.go(member, directory, "build", line or self.build_line)

    def go(self, machine: Workstation, directory: Path, kind: str, line: str) -> None:
        """Run a `go` command. If a member runs it, it must work during the outage too."""
        if machine in self._site.members:
            self.runs.append(Run(Command(kind, line, self.snapshot(directory)), machine, len(self.history) + 1))
        copies = {package.path: package.versions[0] for package in _imports_among(self.team_only, directory)}
        if machine is self._site.twinned:
            self._succeed_beside_twin(Job(directory, line, promise=Promise(copies)))
        elif copies and self._site.via[machine] is Via.GIT:
            self.shell(machine, directory, under_run(line))
        else:
            self.shell(machine, directory, line)

    def _succeed_beside_twin(self, job: Job) -> None:
        outcome = self.compare([job]).pairs[0].member
        if outcome.status:
            raise BenchFailed(f"{self._site.twinned.name}: {job.line}: {outcome.output.strip()[-600:]}")

    def _record(self, member: Workstation, directory: Path, kind: str, line: str) -> None:
        self.runs.append(Run(Command(kind, line, self.snapshot(directory)), member, len(self.history)))

    def shell(self, machine: Workstation, directory: Path, line: str) -> None:
        self.note(machine.name, f"{directory.name}$ {line.replace(_COMMIT, 'git commit')}")
        machine.shell(line, directory)


def _sums_in(directory: Path) -> str:
    return "".join(file.read_text() for file in directory.rglob("*.sum")).lower()


def _may_need(command: Command, versions: Sequence[str]) -> bool:
    """Return whether a command may need the zip of a `path version` in lowercase. No go.sum lists those of a tool."""
    sums = _sums_in(command.source)
    return command.kind == "tool" or any(f"{version} h1:" in sums for version in versions)


def _imports_among(packages: Sequence[Package], directory: Path) -> list[Package]:
    source = "".join(file.read_text() for file in directory.glob("*.go"))
    return [package for package in packages if f'"{package.path}"' in source]


def repository_url(repository: str) -> str:
    return f"https://{ON_GITHUB}/{repository}.git"
