"""The network of a workshop: its laptops, and the servers behind its uplink."""

from __future__ import annotations

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, TypeVar

from simulations.bench.workspace import ROOT
from simulations.lab.code_host import create_repositories
from simulations.lab.day.trouble import Server, Servers, Trouble
from simulations.lab.external_services import CODE_HOST, code_host_names, running_code_host
from simulations.lab.machines import base_environ, running_upstream
from simulations.lab.netns import open_lab
from simulations.lab.workshop import growing_upstream
from simulations.lab.workshop.keys import trusting_checkout, trusting_go
from simulations.lab.workstation import Workstation

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence
    from pathlib import Path

    from simulations.lab.day.trouble import Kind
    from simulations.lab.machines import RunningUpstream
    from simulations.lab.netns import Host, Lab
    from simulations.lab.workshop.course import Course

T = TypeVar("T")
R = TypeVar("R")

_REPOSITORIES: Final = "company/repositories"
_RECORDS_PER_STEP: Final = 300  # More than one tile.
RECORDS_PER_WEEK: Final = 66_000  # More than one tile of the second level.
_QUIET_SECONDS: Final = 3.0
_QUIET_BYTES: Final = 2000  # An idle uplink carries less than this in that time.


@dataclass(frozen=True, slots=True)
class Hall:
    """The lab's first host is the instructor's or organizer's, and the others are the seats."""

    lab: Lab
    base: Path
    upstream: RunningUpstream
    servers: Servers
    go: Path
    checkout: Path
    environ: Mapping[str, str]

    @property
    def seats(self) -> tuple[Host, ...]:
        return self.lab.hosts[1:]

    @property
    def repositories(self) -> Path:
        return self.base / _REPOSITORIES

    def laptop(self, name: str, host: Host) -> Workstation:
        """Create a laptop that has never downloaded a module. Its home directory has a space in its name."""
        laptop = Workstation(host, self.base / f"{name} laptop", self.go, self.environ, self.checkout)
        laptop.shell("go telemetry off && go env -w GOTOOLCHAIN=auto", laptop.directory)
        return laptop

    def grow_database(self, records: int = _RECORDS_PER_STEP) -> None:
        self.upstream.query(f"grow {records}")

    @contextmanager
    def uplink(self, kind: Kind) -> Iterator[None]:
        """Give every server behind the uplink this kind of trouble for the duration of the block."""
        with ExitStack() as stack:
            for server in Server:
                stack.enter_context(self.servers.having(Trouble(kind, server=server)))
            yield

    def all_at_once(self, attend: Callable[[T], R], students: Sequence[T]) -> list[R]:
        """Run `attend` for each student in a thread. Then kill the students' processes, also after an interrupt."""
        with ThreadPoolExecutor(len(students)) as pool:
            try:
                return list(pool.map(attend, students))
            finally:
                for seat in self.seats:
                    seat.kill_processes()

    def uplink_bytes(self) -> int:
        """Return the size of all frames that have crossed the uplink, in both directions."""
        (link,) = json.loads(self.lab.router.output("ip", "-json", "-stats", "link", "show", "outside"))
        return sum(link["stats64"][direction]["bytes"] for direction in ("rx", "tx"))

    def uplink_bytes_when_quiet(self) -> int:
        """Like `uplink_bytes`, after the nodes' background downloads, which count too."""
        while True:
            before = self.uplink_bytes()
            time.sleep(_QUIET_SECONDS)
            after = self.uplink_bytes()
            if after - before < _QUIET_BYTES:
                return after


@dataclass(frozen=True, slots=True)
class Venue(Hall):
    """A hall in which a course is taught."""

    course: Course


@contextmanager
def open_venue(
    base: Path, course: Course, go: Path, *, seats: int, uplink_mbit: float, checkout: Path = ROOT
) -> Iterator[Venue]:
    """Like `open_hall`, with the course's modules except for its late release."""
    with open_hall(base, course.modules, go, seats=seats, uplink_mbit=uplink_mbit, checkout=checkout) as hall:
        hall.upstream.query(f"withhold {course.added}@{course.release}")
        yield Venue(hall.lab, base, hall.upstream, hall.servers, hall.go, hall.checkout, hall.environ, course)


@contextmanager
def open_hall(
    base: Path, modules: Path, go: Path, *, seats: int, uplink_mbit: float, checkout: Path = ROOT
) -> Iterator[Hall]:
    """Start the servers. Every process on the laptops is killed afterward."""
    go = trusting_go(go, base / "go")
    checkout = trusting_checkout(checkout, base / "checkout")
    environ = base_environ(go)
    if sys.dont_write_bytecode:  # Python would compile the copy of p2pmods at every start.
        environ |= {"PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": str(base / "bytecode")}
    repositories = base / _REPOSITORIES
    with (
        open_lab(1 + seats, uplink_mbit=uplink_mbit) as lab,
        code_host_names(lab),
        running_code_host(lab, repositories.parent, environ) as (_, tls_environ),
        running_upstream(lab, modules, environ, module=growing_upstream.__name__) as upstream,
        ExitStack() as stack,
    ):
        for host in lab.hosts:
            stack.callback(host.kill_processes)
        create_repositories(repositories, CODE_HOST)
        servers = Servers(lab.upstream, repositories, [])
        yield Hall(lab, base, upstream, servers, go, checkout, environ | tls_environ)
