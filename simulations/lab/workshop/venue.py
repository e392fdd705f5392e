"""The network of a workshop: its laptops, and the servers behind its uplink."""

from __future__ import annotations

import json
import sys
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

_RECORDS_PER_STEP: Final = 300  # More than one tile.
RECORDS_PER_WEEK: Final = 66_000  # More than one tile of the second level.


@dataclass(frozen=True, slots=True)
class Venue:
    """The lab's first host is the instructor's, and the others are the students' seats."""

    lab: Lab
    base: Path
    course: Course
    upstream: RunningUpstream
    servers: Servers
    go: Path
    checkout: Path
    environ: Mapping[str, str]

    @property
    def seats(self) -> tuple[Host, ...]:
        return self.lab.hosts[1:]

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


@contextmanager
def open_venue(
    base: Path, course: Course, go: Path, *, seats: int, uplink_mbit: float, checkout: Path = ROOT
) -> Iterator[Venue]:
    """Start the servers. Every process on the laptops is killed afterward."""
    go = trusting_go(go, base / "go")
    checkout = trusting_checkout(checkout, base / "checkout")
    environ = base_environ(go)
    if sys.dont_write_bytecode:  # Python would compile the copy of p2pmods at every start.
        environ |= {"PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": str(base / "bytecode")}
    repositories = base / "company/repositories"
    with (
        open_lab(1 + seats, uplink_mbit=uplink_mbit) as lab,
        code_host_names(lab),
        running_code_host(lab, repositories.parent, environ) as (_, tls_environ),
        running_upstream(lab, course.modules, environ, module=growing_upstream.__name__) as upstream,
        ExitStack() as stack,
    ):
        for host in lab.hosts:
            stack.callback(host.kill_processes)
        upstream.query(f"withhold {course.added}@{course.release}")
        create_repositories(repositories, CODE_HOST)
        servers = Servers(lab.upstream, repositories, [])
        yield Venue(lab, base, course, upstream, servers, go, checkout, environ | tls_environ)
