"""A project gains private modules from new owners, and only one file in one commit names each owner's pattern.

The real `go` downloads each such module with the settings of its file. The node must send the path to no other server
than that command does. Each commit also has a new public module, whose owner's name begins like the private one. The
node must prefetch those, although the README mentions GOPRIVATE and github.com, and has links to them.

The last fetch also brings the first private module of the project's own owner. No file names that, and no server may
hear of it.
"""

from __future__ import annotations

import random
import re
from dataclasses import dataclass
from enum import StrEnum
from itertools import cycle
from typing import TYPE_CHECKING, Final

from p2pmods.go.gomod.module import ModuleVersion
from simulations.go_settings.comparison import Verdict
from simulations.go_settings.office import open_office
from simulations.go_settings.pattern_files import LANGUAGES, READMES
from simulations.go_settings.project import Layout
from simulations.virtual.git_repos import git

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from simulations.go_settings.laptop import Laptop
    from simulations.go_settings.office import Office

_LAYOUT: Final = Layout("github", "https", owned_path=True)
_PREPARATION_DURATION: Final = 120  # seconds for the branches and releases, which come last
_VARIABLES: Final = ("GOPRIVATE", "GOPRIVATE", "GOPRIVATE", "GONOPROXY", "GONOSUMDB")
# The two parts of a pattern, and the prefix of the private module, for an organization ORG.
_PATTERNS: Final = {
    "account": ("github.com/", "ORG", "github.com/ORG"),
    "repositories": ("github.com/", "ORG/*", "github.com/ORG"),
    "accounts": ("github.com/", "ORG-*", "github.com/ORG-labs"),
    "host": ("git.", "ORG.example", "git.ORG.example"),
    "domain": ("*.", "ORG.example", "git.ORG.example"),
    "any account": ("github.com/", "*/PRIVATE*", "github.com/ORGfans"),  # The public module has the same owner.
    "bitbucket.org": ("", "bitbucket.org", "bitbucket.org/ORG"),
    "gitlab.com": ("", "gitlab.com", "gitlab.com/ORG"),
    "codeberg.org/*": ("codeberg.org/", "*", "codeberg.org/ORG"),
}
_WHOLE_HOSTS: Final = (
    "bitbucket.org",
    "gitlab.com",
    "codeberg.org/*",
)  # A second use would hide a miss of the first.
_KNOWN_HOSTS: Final = ("github.com/", "bitbucket.org/")  # `go` knows that they use Git.


class Place(StrEnum):
    """Where the file is. The module is required in the same place, except that Git cannot ignore go.mod."""

    PULLED = "the checked-out commit"
    UNCOMMITTED = "the working tree"
    IGNORED = "an ignored path"  # The module arrives in the fetched upstream.
    UPSTREAM = "the fetched upstream"
    BRANCH = "another branch"
    TAG = "a release"  # on no branch


@dataclass(frozen=True, slots=True)
class Owner:
    """A new owner, and the one file that names it. `pattern` is a key of _PATTERNS."""

    place: Place
    file: str
    syntax: str = "plain"
    pattern: str = "account"
    variable: str = "GOPRIVATE"

    def __str__(self) -> str:
        return f"{self.variable} ({self.pattern}, {self.syntax}) in {self.file} of {self.place}"


@dataclass(frozen=True, slots=True)
class Plan:
    """With `is_warm`, the first build downloads nothing. No two `owners` have the same file."""

    owners: Sequence[Owner]
    readme: str = READMES[0]
    is_warm: bool = False

    def __str__(self) -> str:
        return f"{len(self.owners)} new owners, {'warm' if self.is_warm else 'cold'} cache, README {self.readme!r}"


@dataclass(frozen=True, slots=True)
class _Change:
    """What one owner adds to the project, and the command that downloads it with the settings of its file."""

    owner: Owner
    private: ModuleVersion
    public: ModuleVersion
    text: str
    download: str


def generate_plan(seed: int) -> Plan:
    """Return a plan that has every file, place and pattern."""
    rng = random.Random(seed)
    files = rng.sample(list(LANGUAGES), len(LANGUAGES))
    owners = []
    reusable = [pattern for pattern in _PATTERNS if pattern not in _WHOLE_HOSTS]
    patterns = [*_PATTERNS, *rng.choices(reusable, k=len(files) - len(_PATTERNS))]
    rng.shuffle(patterns)
    for file, place, pattern in zip(files, cycle(Place), patterns):
        syntax = rng.choice(list(LANGUAGES[file].syntaxes))
        owners.append(Owner(place, file, syntax, pattern, rng.choice(_VARIABLES)))
    return Plan(owners, READMES[seed % len(READMES)], is_warm=rng.random() < 0.5)


async def play_plan(plan: Plan) -> Verdict:
    verdict = Verdict()
    async with open_office(_LAYOUT) as office:
        changes = [_publish(office, owner, number) for number, owner in enumerate(plan.owners)]
        allowed = await _download_with_go_alone(office, changes)
        laptop = await _set_up(office, plan, changes)
        await _deliver(office, laptop, changes)
        await office.pause(_PREPARATION_DURATION)
        requests = office.servers.take_private_paths()
        for (server, path), request in requests.items():
            if (server, path) not in allowed:
                owners = (change.owner for change in changes if change.private.path.startswith(path))
                verdict.faults[f"leak to {server} despite {next(owners, 'the same owner')}"] = request
        for change in changes:
            if office.servers.has_served(change.public):
                verdict.prefetched.add(str(change.public))
            else:
                verdict.faults[f"not prefetched beside {change.owner}"] = str(change.public)
    return verdict


def _publish(office: Office, owner: Owner, number: int) -> _Change:
    organization = f"newco{number:02}"
    names = {"ORG": organization, "PRIVATE": f"private{number:02}"}
    head, tail, prefix = (_fill_in(part, names) for part in _PATTERNS[owner.pattern])
    suffix = "" if prefix.startswith(_KNOWN_HOSTS) else ".git"
    private = office.project.publish(ModuleVersion(f"{prefix}/private{number:02}{suffix}", "v1.0.0"))
    public = office.project.publish(ModuleVersion(f"github.com/{organization}fans/public{number:02}", "v1.0.0"))
    words = {"NAME": owner.variable, "PATTERN": head + tail, "HEAD": head, "TAIL": tail, "FILE": owner.file}
    language = LANGUAGES[owner.file]
    text = _fill_in(language.syntaxes[owner.syntax], words)
    return _Change(owner, private, public, text, _fill_in(language.download, words))


def _fill_in(template: str, words: Mapping[str, str]) -> str:
    return re.sub("|".join(words), lambda word: words[word[0]], template)


async def _download_with_go_alone(office: Office, changes: Sequence[_Change]) -> set[tuple[str, str]]:
    """Return each server and private path that `go` sends. Raises CommandFailed."""
    twin = office.add_laptop("twin", p2pmods=None)
    for number, change in enumerate(changes):
        files = office.project.importing([change.private, change.public]) | {change.owner.file: change.text}
        _write(twin.directory / str(number), files)
        await twin.shell(f"cd {number} && export GOENV=$PWD/saved-settings && {change.download}")
    allowed = set(office.servers.take_private_paths())
    office.servers.forget_downloads()
    return allowed


async def _set_up(office: Office, plan: Plan, changes: Sequence[_Change]) -> Laptop:
    """Return a laptop whose node knows the project."""
    project = office.project
    project.required.append(project.publish_new("public"))
    links = "".join(f"- [A library](https://{change.public.path})\n" for change in changes)
    readme = {"README.md": plan.readme + links}
    office.servers.git.commit(project.directory.name, project.importing(project.required) | readme)
    laptop = office.add_laptop("ada")
    for step in "clone", *["fill"] * plan.is_warm, "on", "build":
        await laptop.play(step)
    await office.pause()
    return laptop


async def _deliver(office: Office, laptop: Laptop, changes: Sequence[_Change]) -> None:
    """Put each change in its place. The user runs only Git and an editor."""
    at = {place: [change for change in changes if change.owner.place is place] for place in Place}
    remote = office.project.directory
    for number, change in enumerate([*at[Place.BRANCH], *at[Place.TAG]]):
        git(remote, "checkout", "-q", "--detach", "main")
        _commit(office, [change], [change])
        reference = ("branch", f"topic{number}") if change.owner.place is Place.BRANCH else ("tag", f"v1.{number}.0")
        git(remote, *reference)
    git(remote, "checkout", "-q", "main")
    if pulled := at[Place.PULLED]:
        _commit(office, pulled, pulled)
    await laptop.shell("git pull -q --tags")
    await office.pause()

    ignored = "".join(f"/{change.owner.file.split('/')[0]}\n" for change in at[Place.IGNORED])
    _write(laptop.directory, {".git/info/exclude": ignored} | _pattern_files(at[Place.IGNORED]))
    _write(laptop.directory, _pattern_files(at[Place.UNCOMMITTED]))
    _write(laptop.directory, _module_files(office, pulled + at[Place.UNCOMMITTED]))
    office.project.required.append(office.project.publish_new("private"))
    _commit(office, pulled + at[Place.UPSTREAM] + at[Place.IGNORED], at[Place.UPSTREAM])
    await laptop.shell("git fetch -q")


def _commit(office: Office, required: Sequence[_Change], named: Sequence[_Change]) -> None:
    office.servers.git.commit(office.project.directory.name, _module_files(office, required) | _pattern_files(named))


def _module_files(office: Office, changes: Sequence[_Change]) -> dict[str, str]:
    added = [module for change in changes for module in (change.private, change.public)]
    return office.project.importing([*office.project.required, *added])


def _pattern_files(changes: Sequence[_Change]) -> dict[str, str]:
    return {change.owner.file: change.text for change in changes}


def _write(directory: Path, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
