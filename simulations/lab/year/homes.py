"""Where the laptops' projects and home directories are, and how they move."""

from __future__ import annotations

import shutil
import subprocess
from typing import TYPE_CHECKING, Final

from simulations.lab.external_services import NETNS_CONFIG
from simulations.lab.year import disks

if TYPE_CHECKING:
    from pathlib import Path

    from simulations.lab.workstation import Workstation
    from simulations.lab.year.clocks import Clocks

_FIRST_FOLDER: Final = "src"
_SECOND_FOLDER: Final = "code"
_NEW_HOMES: Final = "Users"


class Homes:
    """Each laptop's projects and its home directory can move once."""

    def __init__(self, clocks: Clocks) -> None:
        self._clocks = clocks
        self._folders: dict[Workstation, str] = {}

    def projects(self, laptop: Workstation) -> Path:
        return laptop.directory / self._folders.get(laptop, _FIRST_FOLDER)

    def project(self, laptop: Workstation, name: str) -> Path:
        return self.projects(laptop) / name

    def move_projects(self, laptop: Workstation) -> None:
        """Run `mv ~/src ~/code`."""
        old = self.projects(laptop)
        self._folders[laptop] = _SECOND_FOLDER
        old.rename(self.projects(laptop))

    def migrate(self, laptop: Workstation) -> None:
        """Copy the home directory to another path as a migration assistant would, and delete the old one.

        The node must be stopped. No path inside a file is changed.
        """
        old_home, old_data = laptop.directory, laptop.data
        laptop.directory = old_home.parent / _NEW_HOMES / laptop.name
        laptop.directory.parent.mkdir(exist_ok=True)
        subprocess.run(["cp", "--archive", "--one-file-system", old_home, laptop.directory], check=True)
        if old_data.is_mount():
            disks.move_small_disk(old_data, laptop.data)
        shutil.rmtree(old_home)
        passwd = NETNS_CONFIG / laptop.host.namespace / "passwd"
        passwd.write_text(passwd.read_text().replace(str(old_home), str(laptop.directory)))
        self._clocks.follow(laptop)
