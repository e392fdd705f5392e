"""Everything that the checks work with: the guest, a teammate on its LAN, and an upstream behind a router.

All of it runs in the lab's network namespaces, which have no route to anywhere else.
"""

from __future__ import annotations

import re
import shutil
import tempfile
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.lab.external_services import code_host_names
from simulations.lab.netns import open_lab
from simulations.lab.workstation import TEAM, Workstation
from simulations.vm.guest import running_guest
from simulations.vm.upstream import running_upstream

if TYPE_CHECKING:
    from collections.abc import Iterator

    from simulations.lab.netns import Lab
    from simulations.vm.guest import Account, Guest
    from simulations.vm.image import Image
    from simulations.vm.report import Report
    from simulations.vm.upstream import Upstream

PRIVATE_HOST: Final = "git.corp.example"  # The team shares its modules, so members are in strict mode.
PRIVATE_MODULE: Final = f"{PRIVATE_HOST}/lib.git"
TEAMMATE: Final = "teammate"
_IMAGE_ENVIRONS: Final = {
    "golang": "PATH=/usr/local/go/bin:/bin GOROOT=/usr/local/go GOPATH=/go",
    "python": "PATH=/usr/sbin:/usr/bin GOROOT=/usr/local/go",
}


@dataclass(slots=True, eq=False)
class Office:
    """The machines, and the set-up steps that several parts share. Each step runs once, when a part first needs it.

    `join_outputs` has what `p2pmods join` printed for each member.
    """

    image: Image
    lab: Lab
    guest: Guest
    teammate: Workstation
    upstream: Upstream
    report: Report
    invite: str
    join_outputs: dict[str, str] = field(default_factory=dict)
    _go_users: set[str] = field(default_factory=set)
    _images: set[str] = field(default_factory=set)

    def go_user(self, name: str) -> Account:
        """Return a user who has the Go settings of this office."""
        user = self.guest.account(name)
        if name not in self._go_users:
            upstream = self.upstream
            user.run(f"go env -w GOPROXY={upstream.url} GOSUMDB={upstream.gosumdb} GOPRIVATE={PRIVATE_HOST}")
            self._go_users.add(name)
        return user

    def member(self, name: str) -> Account:
        """Return a user who has joined the team."""
        user = self.go_user(name)
        if name not in self.join_outputs:
            self.join_outputs[name] = user.run(f"p2pmods join {self.invite} --yes")
        return user

    def lone_developer(self) -> Account:
        """Return a user who has run only `p2pmods on`. His GOPROXY ended with `direct`, like Go's default."""
        is_new = "dan" not in self._go_users
        dan = self.go_user("dan")
        if is_new:
            dan.run(f"go env -w GOPROXY={self.upstream.url},direct && p2pmods on --yes")
        return dan

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Make the upstream unreachable for the duration of the block."""
        self.lab.cut_uplink()
        try:
            yield
        finally:
            self.lab.restore_uplink()

    def import_image(self, name: str) -> None:
        """Give Docker the stand-in for the image `golang` or `python`."""
        if name not in self._images:
            environ = f"{_IMAGE_ENVIRONS[name]} GOSUMDB={self.upstream.gosumdb}"
            self.guest.root.run(f"docker import --change 'ENV {environ}' /srv/{name}.tar {name}")
            self._images.add(name)

    def download(self, user: Account) -> None:
        """Make `user` download a public module that no cache has. Raises BenchFailed if that fails."""
        user.run(f"download {self.upstream.new_module()}")


@contextmanager
def open_office(image: Image, report: Report) -> Iterator[Office]:
    """Create the network and the team, and boot the guest. Leaving the block removes them all."""
    go = Path(shutil.which("go") or "go")
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="p2pmods-vm-")))
        environ = {"PATH": f"{go.parent}:/usr/sbin:/usr/bin", "TMPDIR": str(work)}
        lab = stack.enter_context(open_lab(1, uplink_mbit=inf))
        stack.enter_context(code_host_names(lab))  # This keeps all other DNS queries on loopback.
        for host in (lab.router, *lab.hosts):
            stack.callback(host.kill_processes)
        upstream = stack.enter_context(running_upstream(lab.upstream))

        teammate = Workstation(lab.hosts[0], work / TEAMMATE, go, environ, image.checkout)
        teammate.transcript = report.transcript
        teammate.run_go("env", "-w", f"GOPROXY={upstream.url}", f"GOSUMDB={upstream.gosumdb}")
        arguments = ("team", "create", TEAM, "--private", PRIVATE_HOST, "--yes")
        invite = re.search(r"p2pmods join (\S+)", teammate.p2pmods(*arguments, environ={"P2PMODS_NAME": TEAMMATE}))
        if invite is None:
            raise BenchFailed("`p2pmods team create` printed no invite")

        guest = stack.enter_context(running_guest(image, lab.router, work, environ, report))
        guest.wait_for_boot()
        yield Office(image, lab, guest, teammate, upstream, report, invite[1])
