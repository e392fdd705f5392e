"""The steps of the smoke test, and the cleanup that follows them."""

from __future__ import annotations

import shutil
import socket
import sys
import time
from contextlib import ExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from p2pmods.base.system import macos
from p2pmods.base.system.programs import find_git
from p2pmods.cli.installer.service.log_file import LOG_FILE
from p2pmods.cli.installer.service.managers import service_manager
from p2pmods.config.settings.sources import default_data
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.mesh.discovery.interfaces import read_interfaces
from p2pmods.version import installed_version
from simulations.ports import free_port
from tests.cli.sandbox import COLOR, GREET, Sandbox
from tests.smoke.environment import install
from tests.smoke.https import download_over_https, reject_untrusted_certificate
from tests.smoke.installation import (
    has_same_go_settings,
    own_directories,
    read_go_settings,
    restore_go_settings,
    signs_of_installation,
)
from tests.smoke.report import CannotRun, SmokeFailure, Step
from tests.smoke.users import User, make_founder, make_guest, serving

if TYPE_CHECKING:
    from pathlib import Path

    from tests.smoke.report import Report

TEAM: Final = "smoke"
GIT_HOST: Final = "git.corp.example"
PRIVATE: Final = ModuleVersion(f"{GIT_HOST}/secret.git", "v1.0.0")  # The suffix tells `go` to use Git.
SHELL_PATTERN: Final = "shell.corp.example"  # Only the environment of one `go` process has it.
OLD_VERSION: Final = "0.2.0.20200101000000+g0000000000"
DISCOVERY_TIMEOUT: Final = 120.0  # seconds; enough to answer a prompt, and for the node to retry mDNS after that
LOG_LINES: Final = 40

SETUP: Final = "setup"
DOWNLOAD: Final = "download"
JOIN: Final = "join a team"
UNINSTALL: Final = "uninstall"


def run_scenario(
    work: Path, report: Report, *, require_service: bool, loopback: bool, binary: Path | None = None
) -> None:
    """Run the test for a user without an installation, and leave none behind."""
    sandbox = Sandbox(work)
    with ExitStack() as upstream:
        upstream.enter_context(serving(sandbox.upstream))
        office = Office(sandbox, upstream, binary)
        mdns = "mDNS on loopback" if loopback else "mDNS on the LAN"
        steps = [
            Step("download over HTTPS", partial(download_over_https, sandbox)),
            Step("reject an untrusted certificate", partial(reject_untrusted_certificate, sandbox)),
            Step(SETUP, office.set_up),
            Step("service manager", partial(check_service, is_required=require_service), (SETUP,)),
            Step(DOWNLOAD, office.download, (SETUP,)),
            Step("inspect a go process", office.inspect_go, (SETUP,)),
            Step("private module from Git", office.download_from_git, (SETUP,)),
            Step("upgrade", office.upgrade, (SETUP,)),
            Step(JOIN, office.join, (SETUP,)),
            Step("build during an outage", office.build_during_outage, (DOWNLOAD, JOIN)),
            Step(mdns, partial(office.discover, loopback=loopback), (JOIN,)),
            Step(UNINSTALL, office.uninstall, (SETUP,)),
        ]
        try:
            report.run(steps)
        finally:
            if not report.has_passed(UNINSTALL):
                office.clean_up()
            restore_go_settings(office.go_settings)


class Office:
    """The current user, who founds a team, and a teammate. Closing `upstream` starts the outage.

    The founder uses the standalone `binary` if there is one, and otherwise a copy of the checkout.
    """

    def __init__(self, sandbox: Sandbox, upstream: ExitStack, binary: Path | None = None) -> None:
        self.go_settings = read_go_settings()
        self._sandbox = sandbox
        self._upstream = upstream
        self._binary = binary
        self._environment = sandbox.home / "venv"
        project = self._project("app", GREET)
        self._git_host = sandbox.home / "host"
        founder = make_founder(sandbox).having(
            GIT_CONFIG_COUNT="1",
            GIT_CONFIG_KEY_0=f"url.{self._git_host.as_uri()}/.insteadOf",
            GIT_CONFIG_VALUE_0=f"https://{GIT_HOST}/",
        )
        self._founder = self._founder_with_checkout = founder.working_in(project)
        self._teammate = make_guest(sandbox, "teammate").working_in(project)
        self._has_teammate = False
        self._invite = ""

    def _project(self, name: str, module: ModuleVersion) -> Path:
        directory = self._sandbox.home / name
        directory.mkdir()
        (directory / "go.mod").write_text(f"module app\n\ngo 1.21\n\nrequire {module.path} {module.version}\n")
        (directory / "go.sum").write_text(self._sandbox.sums.get(module, ""))
        (directory / "app.go").write_text(f'package app\n\nimport _ "{module.path}"\n')
        return directory

    def set_up(self) -> None:
        if self._binary is None:
            self._founder = self._founder.with_installation(install(self._environment, OLD_VERSION))
        else:
            self._founder = self._founder.with_program(str(self._binary.absolute()))
        created = self._founder.p2pmods("team", "create", TEAM, "--private", GIT_HOST, "--yes")
        self._invite = created.rpartition("p2pmods join ")[2].split()[0]

    def download(self) -> None:
        self._founder.go("build", ".")
        self._founder.expect_source(GREET, "upstream")

    def inspect_go(self) -> None:
        """The node can learn the arguments, the directory and GOPRIVATE only from the operating system."""
        project = self._project("café app", COLOR)
        self._founder.working_in(project).having(GOPRIVATE=f"{GIT_HOST},{SHELL_PATTERN}").go("list", "all")
        status = _running_status(self._founder)
        if status["uninspected"]:
            raise SmokeFailure(f"the node could not inspect `go`, because it {status['uninspected']['cause']}")
        commands = [command for command in status["commands"] if command["command"] == "go list all"]
        if not commands:
            raise SmokeFailure("the node did not read the arguments of `go`")
        if not project.samefile(commands[0]["directory"]):
            raise SmokeFailure("the node did not read the directory of `go`")
        if not any(SHELL_PATTERN in patterns for patterns in status["private"]["shells"]):
            raise SmokeFailure("the node did not read the environment of `go`")

    def download_from_git(self) -> None:
        if find_git(self._founder.env) is None:
            raise CannotRun("Git is not installed")
        self._publish(self._git_host / "secret.git")
        user = self._founder.working_in(self._project("private", PRIVATE))
        user.go("build", "-mod=mod", ".")
        user.expect_source(PRIVATE, "vcs")
        if any(GIT_HOST in request.path for request in self._sandbox.upstream.log):
            raise SmokeFailure("the private path was sent to the upstream")

    def _publish(self, repository: Path) -> None:
        """Commit PRIVATE as a user who has none of the founder's hooks or signing keys."""
        repository.mkdir(parents=True)
        (repository / "go.mod").write_text(f"module {PRIVATE.path}\n\ngo 1.21\n")
        (repository / "secret.go").write_text("package secret\n")
        author = make_guest(self._sandbox, "author").working_in(repository).having(GIT_CONFIG_NOSYSTEM="1")
        author.git("init", "--quiet")
        author.git("config", "user.name", "Author")
        author.git("config", "user.email", f"author@{GIT_HOST}")
        author.git("add", ".")
        author.git("commit", "--quiet", "--message", "Add the module")
        author.git("tag", PRIVATE.version)

    def upgrade(self) -> str:
        if self._binary is not None:
            raise CannotRun("there is no older binary")
        try:
            self._follow_upgrade_steps()
        except Exception:  # Give the remaining steps a working installation.
            self._founder = self._founder_with_checkout
            with suppress(SmokeFailure):
                self._founder.p2pmods("team", "setup", "--yes")
            raise
        return self._ask_doctor()

    def _ask_doctor(self) -> str:
        """Return the problems as a remark, because they may be the machine's. The team has no teammate yet."""
        checks = self._founder.query("doctor")["checks"]
        problems = [check for check in checks if not check["ok"] and check["name"].lower() != "team"]
        return "; ".join(f"`p2pmods doctor` says: {problem['text']}" for problem in problems)

    def _follow_upgrade_steps(self) -> None:
        """Follow docs/reference/upgrading.md, from a copy that differs only in its version."""
        before = _running_status(self._founder)
        _expect_version(before, OLD_VERSION)
        if sys.platform == "win32":
            self._founder.p2pmods("stop")
        install(self._environment, installed_version())
        self._founder.p2pmods("on")
        after = _running_status(self._founder)
        _expect_version(after, installed_version())
        if after["node_id"] != before["node_id"] or _swarm_names(after) != [TEAM]:
            raise SmokeFailure("the node lost its identity or its team")
        if after["held"]["files"] < before["held"]["files"]:
            raise SmokeFailure("the node lost cached files")
        if not after["go"]["uses_node"]:
            raise SmokeFailure("`go` no longer uses the node")

    def join(self) -> None:
        """The teammate gets a copy too, because setup refuses a Python in a cache directory, such as Poetry's."""
        python = install(self._sandbox.home / "teammate-venv", installed_version())
        self._teammate = self._teammate.with_installation(python)
        self._has_teammate = True
        self._teammate.p2pmods("join", self._invite, "--yes")

    def build_during_outage(self) -> None:
        self._upstream.close()
        self._founder.go("clean", "-modcache")
        self._teammate.go("build", ".")
        self._teammate.expect_source(GREET, "peer")
        self._founder.go("build", ".")

    def discover(self, *, loopback: bool) -> None:
        """Move both nodes to new ports, so that only mDNS can tell one where the other is."""
        if not loopback and not any(interface.is_used for interface in read_interfaces()):
            raise CannotRun("no network interface is connected to a LAN")
        users = (self._founder, self._teammate)
        for user in users:
            if _swarm_names(_running_status(user)) != [TEAM]:
                raise SmokeFailure(f"the {user.name} is in another swarm than the test's, so it stays off the LAN")
        print("If the system asks whether Python may use the network, allow it.\n")
        self._teammate.p2pmods("stop")  # Otherwise the founder would dial its old port and reveal the new one.
        ports = {user.name: free_port() for user in users}
        for user in users:
            address = f"{'127.0.0.1' if loopback else ''}:{ports[user.name]}"
            user.having(P2PMODS_MDNS="on", P2PMODS_PEER_LISTEN=address).p2pmods("team", "setup", "--yes")
        deadline = time.monotonic() + DISCOVERY_TIMEOUT
        while problem := self._discovery_problem(ports):
            if time.monotonic() > deadline:
                raise SmokeFailure(problem)
            time.sleep(3)

    def _discovery_problem(self, ports: dict[str, int]) -> str | None:
        statuses = {user.name: _running_status(user) for user in (self._founder, self._teammate)}
        for name, status in statuses.items():
            if problem := status["health"].get("mdns"):
                hint = f"; {macos.ALLOW_HINT}" if macos.NO_ROUTE in problem else ""
                return f"the {name} cannot use mDNS: {problem}{hint}"
            if not status["peer"].endswith(f":{ports[name]}"):
                return f"the {name} did not move to its new port"
        for name, status in statuses.items():
            [port] = (port for other, port in ports.items() if other != name)
            if not any(peer["address"].endswith(f":{port}") for peer in status["peers"]):
                return f"the nodes did not find each other within {DISCOVERY_TIMEOUT:.0f} s"
        return None

    def uninstall(self) -> None:
        _print_log()  # It is about to be deleted, and may explain an earlier failure.
        if self._has_teammate:
            _uninstall(self._teammate)
        _uninstall(self._founder)
        if signs := signs_of_installation():
            raise SmokeFailure(f"`p2pmods uninstall` was incomplete: {'; '.join(signs)}")
        if not has_same_go_settings(self.go_settings, kept=GIT_HOST):
            raise SmokeFailure("`p2pmods uninstall` did not restore Go's settings")
        if GIT_HOST.encode() not in (read_go_settings() or b""):
            raise SmokeFailure("`p2pmods uninstall` did not keep the team's GOPRIVATE")
        restore_go_settings(self.go_settings)  # The team was only a test.

    def clean_up(self) -> None:
        _print_log()
        if self._has_teammate:
            _remove(self._teammate)
        _remove(self._founder_with_checkout)
        for directory in own_directories():
            shutil.rmtree(directory, ignore_errors=True)
        restore_go_settings(self.go_settings)
        for sign in signs_of_installation():
            print(f"warning: the cleanup was incomplete: {sign}")


def check_service(*, is_required: bool) -> None:
    if service_manager().installed() is None:
        error = SmokeFailure if is_required else CannotRun
        raise error("the node runs as a background process, without a service manager")


def _running_status(user: User) -> dict[str, Any]:
    status = user.query("status")
    if "health" not in status:
        raise SmokeFailure(f"the {user.name}'s node is not running")
    return status


def _swarm_names(status: dict[str, Any]) -> list[str]:
    return [swarm["name"] for swarm in status["swarms"]]


def _expect_version(status: dict[str, Any], version: str) -> None:
    if status["version"] != version:
        which = "old" if version == OLD_VERSION else "new"
        raise SmokeFailure(f"the node does not run the {which} version")


def _uninstall(user: User) -> None:
    user.p2pmods("uninstall", "--yes")
    host, port = user.env["P2PMODS_LISTEN"].split(":")
    with suppress(ConnectionRefusedError), socket.create_connection((host, int(port))):
        raise SmokeFailure(f"the {user.name}'s port is still open after `p2pmods uninstall`")


def _remove(user: User) -> None:
    try:
        user.p2pmods("uninstall", "--yes")
    except SmokeFailure:
        with suppress(SmokeFailure):
            user.p2pmods("service", "remove")


def _print_log() -> None:
    with suppress(OSError):
        log = (default_data() / LOG_FILE).read_text("utf-8", "replace")
        print("The end of the founder's log:", *log.splitlines()[-LOG_LINES:], "", sep="\n")
