"""Containers that download modules from the node on their host."""

from __future__ import annotations

import re
from functools import cache
from typing import TYPE_CHECKING, Final

from simulations.vm.guest import ADDRESS
from simulations.vm.office import PRIVATE_MODULE, TEAMMATE
from simulations.vm.report import expect

if TYPE_CHECKING:
    from simulations.vm.guest import Account
    from simulations.vm.office import Office

_BRIDGE_ADDRESS: Final = "172.17.0.1"
_DOCKERFILE: Final = "FROM golang\nARG GOPROXY\nARG MODULE\nRUN go mod download $MODULE\n"
_COMPOSE_FILE: Final = "services: {dev: {image: golang}}\n"


class _DockerUser:
    """A member who has set `docker = true`. `url` is the GOPROXY for containers that the command printed."""

    def __init__(self, office: Office) -> None:
        self._upstream = office.upstream
        self.account: Account = office.member("ada")
        office.import_image("golang")
        self.account.run("mkdir docker")
        self.account.write("docker/Dockerfile", _DOCKERFILE)
        self.account.write("docker/compose.yaml", _COMPOSE_FILE)
        output = self.account.run("p2pmods config set docker true", prints=f"GOPROXY=http://{_BRIDGE_ADDRESS}:")
        self.url: str = re.findall(r"GOPROXY=(http://[\d.:]+\d)", output)[0]

    def build(self, flags: str = "") -> str:
        """Return a command line that downloads a new module in `docker build`. The next two methods are similar."""
        arguments = f"--build-arg GOPROXY={self.url} --build-arg MODULE={self._upstream.new_module()}"
        return f"docker build {flags} {arguments} docker"

    def run(self) -> str:
        return f"docker run --rm --env GOPROXY={self.url} golang go mod download {self._upstream.new_module()}"

    def compose(self) -> str:
        download = f"go mod download {self._upstream.new_module()}"
        return f"docker compose --project-directory docker run --rm --env GOPROXY={self.url} dev {download}"


def containers(office: Office) -> None:
    """Containers use the node: after `stop`, on a Compose network and behind ufw."""
    check = office.report.check
    user = _docker_user(office)
    ada = user.account
    with check("`docker build` downloads from the node"):
        ada.run(user.build())
    with check("a container on a new Compose network downloads from the node"):
        ada.run(user.compose())
    with check("a container does not get a private module that the node has cached"):
        module = f"{PRIVATE_MODULE}@v1.0.2"
        ada.run(f"with_agent download {module}")
        container = f"docker run --rm --env GOPROXY={user.url} --env GOSUMDB=off golang"
        ada.run_failing(f"{container} go mod download {module}", prints="401")
    with check("the LAN is not served, even with a route to the bridge and no firewall"):
        _expect_closed_to_lan(office, user.url)
    with check("a container's download starts a stopped node"):
        ada.run("p2pmods stop")
        ada.run(user.run())

    _enable_firewall(office)
    with check("behind ufw, the manual's `docker build` works, even after `stop`"):
        ada.run("p2pmods stop")
        ada.run(user.build("--network host"))
    with check("behind ufw, `doctor` names the rules that let containers in"):
        ada.run_failing(f"docker run --rm golang sh -c 'wget -T 3 {user.url}/-/healthz'", prints="timed out")
        output = ada.run_failing("p2pmods doctor", prints="`sudo ufw allow")
        office.guest.root.run(re.findall(r"`(sudo ufw allow[^`]+)`", output)[0])
        ada.run(user.run())
        ada.run(user.compose())
    with check("`doctor` is then satisfied"):
        ada.run("p2pmods doctor", prints="containers have connected")


def reboot(office: Office) -> None:
    """The machine reboots with ufw enabled."""
    check = office.report.check
    root = office.guest.root
    user = _docker_user(office)
    _enable_firewall(office)
    office.guest.reboot()
    with check("the node starts at boot, and `go` works before anyone logs in"):
        root.wait_until("pgrep --uid ada --full 'p2pmods up'")
        root.run(f"sudo -iu ada download {office.upstream.new_module()}")
    with check("the node finds the teammate through ufw"):
        user.account.wait_until(f"node_api peers | grep --quiet {TEAMMATE}")
    root.run("ufw disable")
    with check("after the reboot, a container's download still starts a stopped node"):
        user.account.run("systemctl --user stop p2pmods.service")
        user.account.run(user.run())


@cache
def _docker_user(office: Office) -> _DockerUser:
    return _DockerUser(office)


def _enable_firewall(office: Office) -> None:
    office.guest.root.run("ufw allow 22/tcp && ufw --force enable")


def _expect_closed_to_lan(office: Office, url: str) -> None:
    """Request `url` from the teammate's machine, at the bridge's address and at the guest's LAN address."""
    teammate = office.teammate
    teammate.host.run("ip", "route", "replace", _BRIDGE_ADDRESS, "via", ADDRESS)
    teammate.shell(f"ssh-keyscan -T 300 -t ed25519 {_BRIDGE_ADDRESS}", teammate.directory)  # The route works.
    for address in (_BRIDGE_ADDRESS, ADDRESS):
        target = url.replace(_BRIDGE_ADDRESS, address)
        done = teammate.shell(f"curl --include --max-time 300 {target}/-/healthz", teammate.directory, check=False)
        office.report.record(done.stdout)
        expect(done.returncode and "HTTP/" not in done.stdout, f"{target} responded")
