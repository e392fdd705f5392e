"""Commits with new private dependencies, which teammates fetch before the outage and first build during it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from simulations.lab.day.catalog import VERSIONS, go_mod, go_source
from simulations.lab.day.company import ROUTES, Via
from simulations.lab.day.library import Library

if TYPE_CHECKING:
    import random
    from collections.abc import Sequence
    from pathlib import Path

    from simulations.lab.day.site import Site
    from simulations.lab.day.work import Workday
    from simulations.lab.workstation import Workstation

_UNPRUNED: Final = "go 1.16"  # With this line, go.sum also lists the go.mod files of a module's unused requirements.


@dataclass(frozen=True, slots=True)
class FetchedCommit:
    """A commit that `consumer` has fetched into `clone`, but not merged. Its author has run `lines` on it."""

    author: Workstation
    consumer: Workstation
    clone: Path
    lines: Sequence[str]


def choose_authors(site: Site, rng: random.Random) -> list[Workstation]:
    """Return two laptops, which in a mixed team are on different routes."""
    laptops = [member for member in site.members if member is not site.desktop]
    if Via.GIT not in site.via.values():
        return rng.sample(laptops, 2)
    return [rng.choice([laptop for laptop in laptops if site.via[laptop] is via]) for via in Via]


def share_commit(site: Site, day: Workday, author: Workstation, rng: random.Random) -> list[FetchedCommit]:
    """Let everyone build a new repository. Then `author` pushes a commit to it, which the others only fetch."""
    name = day.name("shop")
    day.create_repository(name)
    clones = {member: day.pull(member, name) for member in site.members}
    work = clones.pop(author)

    direct, untagged, unused = (Library(site.repositories, day.name(f"{it}lib")) for it in rng.sample(ROUTES, 3))
    version = VERSIONS[0]
    unused.release(version)
    untagged.release("not-a-version")
    requirements = f"{go_mod(direct.path, _UNPRUNED)}require {unused.path} {version}\n"
    direct.commit({"go.mod": requirements.encode(), "lib.go": go_source("lib", untagged.path).encode()}, version)

    (work / "feature.go").write_text(go_source("app", direct.path))
    day.go(author, work, "add", f"go get {direct.path}@{version}")
    lines = ["go mod tidy", day.build_line, "go list -m all"]
    for line in lines:
        day.go(author, work, "new commit", line)
    day.push(author, work)
    for consumer, clone in clones.items():
        day.shell(consumer, clone, "git fetch -q")
    return [FetchedCommit(author, member, clone, rng.sample(lines, len(lines))) for member, clone in clones.items()]
