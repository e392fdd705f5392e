"""A list of projects with its own clock, which a test can restart."""

from __future__ import annotations

from p2pmods.builds.projects.known.registry import BuildSettings, Projects
from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.builds.projects.requirements.needs import Needs
from p2pmods.protocol.replication.needs import Need

WIDGET = Need("example.org/widget@v1.0.0.zip", "h1:" + "A" * 43 + "=")
NEEDS = Needs((WIDGET,), (WIDGET,))
PLAIN = BuildSettings()


class RegistryHome:
    def __init__(self, home):
        self.home, self.now = home, 1_800_000_000.0
        self.projects = self.restart()

    def restart(self, *, is_followed=False, **limits):
        self.projects = Projects(self.home, lambda: self.now, ProjectLimits(**limits), is_followed=is_followed)
        return self.projects

    def path(self, name):
        return str(self.home / name)

    def names(self):
        return [project.directory.removeprefix(str(self.home))[1:] for project in self.projects.all()]
