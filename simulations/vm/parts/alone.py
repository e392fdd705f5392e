"""A developer without a team, whose `go` gets private modules from Git."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from simulations.vm.office import PRIVATE_HOST
from simulations.vm.report import expect

if TYPE_CHECKING:
    from simulations.vm.office import Office

_REPOSITORY: Final = "billing.git"
_PRIVATE_PATH: Final = f"{PRIVATE_HOST}/{_REPOSITORY}"
_CLEAN: Final = "cd app && go clean -modcache"


def alone(office: Office) -> None:
    """A lone developer runs only `on`, and then loses a tag, a repository and the upstream."""
    check = office.report.check
    upstream = office.upstream
    git = office.guest.account("git")
    git.run(f"new_repository {_REPOSITORY} {_PRIVATE_PATH}@v1.0.0")
    public = upstream.new_module()
    dan = office.lone_developer()
    without_node = f"cd app && export GOPROXY={upstream.url},direct GOMODCACHE=$(mktemp --directory)"

    with check("`on` starts a user service that is closed to the LAN, and leaves private modules to Git"):
        dan.run("systemctl --user is-active p2pmods.service")
        sockets = dan.run('ss --listening --tcp --udp --numeric --processes | grep "pid=$(node_field pid),"')
        expect(all(" 127.0.0.1:" in line for line in sockets.splitlines()), sockets)
        dan.run("go env GONOPROXY", prints=f"^{PRIVATE_HOST}$")
    with check("after one build, the node has the project's public and private modules"):
        dan.run(f"new_project app {public} {_PRIVATE_PATH}@v1.0.0 && go mod tidy && go build")
        dan.wait_until("""node_api projects | grep '"state": "ready"'""")

    git.run(f"git -C {_REPOSITORY} tag --delete v1.0.0")
    with check("after the tag is deleted, `go` alone fails, and `get` restores a cleaned module cache"):
        dan.run_failing(f"{without_node} && go build", prints="unknown revision v1.0.0")
        dan.run(f"{_CLEAN} && p2pmods get . && go build")

    git.run(f"rm -rf {_REPOSITORY}")
    dan.run(_CLEAN)
    with office.outage():
        office.guest.reboot()
        with check("without the repository and the upstream, `go` alone gets neither module"):
            output = dan.run_failing(f"{without_node} && go build", prints="no secure protocol found for repository")
            expect(f"{upstream.url}/{public.path}" in output, output)
        with check("after a reboot, `go` still gets the public module, and the project builds under `run`"):
            dan.run(f"download {public}")
            dan.run("cd app && p2pmods run -- go build")
    with check("the upstream has seen the public path, but never the private one"):
        expect(upstream.requests_about(public.path), "the upstream has recorded nothing")
        leaks = upstream.requests_about(PRIVATE_HOST)
        expect(not leaks, f"the upstream saw {leaks}")
    office.guest.log_out(dan)
