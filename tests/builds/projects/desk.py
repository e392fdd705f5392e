"""A Git clone whose branches a `Follower` reads, and the files of the modules in it."""

from __future__ import annotations

import os
import time

from p2pmods.builds.projects import follower
from p2pmods.builds.projects.known.registry import BuildSettings, Projects
from simulations.virtual.git_repos import git
from tests.builds.projects.samples import QUICK, write_files

H1 = "h1:" + "A" * 43 + "="


def module(*versions, go="1.21", prefix=""):
    """Return the files of a module whose go.sum lists example.org/lib at v1.N.0 for each N in `versions`."""
    sums = "".join(f"example.org/lib v1.{n}.0{end} {H1}\n" for n in versions for end in ("", "/go.mod"))
    text = f"module example.com/main\ngo {go}\nrequire example.org/lib v1.{versions[-1]}.0\n"
    return {f"{prefix}go.mod": text, f"{prefix}go.sum": sums}


class Desk:
    """A remote repository, a clone of it, and a Follower that is stepped by hand."""

    def __init__(self, home):
        self.home, self.remote, self.clone = home, home / "remote", home / "clone"
        self.projects = Projects(home, time.time, QUICK)
        environ = {"PATH": os.environ["PATH"], "HOME": str(home), "GOENV": "off", "GOTOOLCHAIN": "auto"}
        self.follower = follower.Follower(self.projects, environ, QUICK)

    def start(self, files, project=".", clone_flags=()):
        self.remote.mkdir()
        git(self.remote, "init", "-q", "-b", "trunk")
        git(self.remote, "config", "uploadpack.allowFilter", "true")
        self.commit(files)
        git(self.home, "clone", "-q", *clone_flags, self.remote.as_uri(), "clone")
        self.projects.use(os.path.normpath(self.clone / project), BuildSettings())

    def commit(self, files):
        write_files(self.remote, files)
        git(self.remote, "add", ".")
        git(self.remote, "commit", "-q", "-m", "change")

    def push_and_fetch(self, files):
        self.commit(files)
        git(self.clone, "fetch", "-q")

    async def versions(self, which="fetched"):
        """Check the projects once, and return the minor versions of the zips that the newest one needs."""
        await self.follower.check()
        needs = getattr(self.projects.all()[0], which)
        return sorted(int(need.name.split(".")[-3]) for need in needs if need.h1 and need.name.endswith(".zip"))


def contents(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}
