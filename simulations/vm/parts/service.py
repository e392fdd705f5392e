"""The life of the systemd user service, from `join` to `uninstall`."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from simulations.upstream_faults import hang
from simulations.vm.office import PRIVATE_MODULE, TEAMMATE
from simulations.vm.report import expect

if TYPE_CHECKING:
    from simulations.vm.guest import Account
    from simulations.vm.office import Office

_VENV: Final = "/opt/pipx/venvs/p2pmods"  # The installation that the users share.


def users(office: Office) -> None:
    """Two users set up at different times, and one of them may not enable lingering."""
    check = office.report.check
    bob = office.member("bob")
    with check("if lingering is not permitted, `join` succeeds and prints the command for an administrator"):
        expect("sudo loginctl enable-linger bob" in office.join_outputs["bob"], office.join_outputs["bob"])
        expect(not _is_lingering(office, bob), "bob is lingering")
    bob_port = _agreed_port(bob)

    office.guest.log_out(bob)
    ada = office.member("ada")
    with check("a user who joins while another is logged out gets a different port"):
        expect(_agreed_port(ada) != bob_port, f"both have port {bob_port}")
    with check("after the next login, the first user's `go` reaches their own node, on the same port"):
        module = office.upstream.new_module()
        bob.run(f"download {module}")
        bob.run(f"node_api 'why?module={module.path}&version={module.version}'", prints='"kind": "upstream"')
        expect(_agreed_port(bob) == bob_port, "the port has changed")
    with check("`doctor` reports that lingering is disabled"):
        _, output = bob.attempt("p2pmods doctor")
        expect("sudo loginctl enable-linger bob" in output, output)

    office.guest.log_out(bob)
    ada.run(f"systemd-run --user --unit other-server busybox httpd -f -p 127.0.0.1:{bob_port} -h /mnt")
    ada.wait_until(f"ss --listening --tcp --numeric | grep --quiet :{bob_port}")
    with check("if another user has taken the port at login, the node, its socket and GOPROXY move together"):
        bob.wait_until("systemctl --user is-active --quiet p2pmods.socket && node_api status >/dev/null")
        expect(_agreed_port(bob) != bob_port, "the port has not changed")
        office.download(bob)
    ada.run("systemctl --user stop other-server")
    office.guest.log_out(bob)


def service(office: Office) -> None:
    """A member downloads modules, and the node is killed, stopped and turned off."""
    check = office.report.check
    ada = office.member("ada")
    with check("`join` starts a user service, which finds the teammate"):
        ada.run("systemctl --user is-active p2pmods.service")
        ada.run("systemctl --user is-enabled p2pmods.service p2pmods.socket")
        ada.wait_until(f"node_api peers | grep --quiet {TEAMMATE}")
    with check("`go build` gets a module from the teammate, and the node registers the project"):
        module = office.upstream.new_module()
        office.teammate.run_go("mod", "download", str(module))
        # On a busy host, the upstream could overtake the teammate.
        office.upstream.proxy.fault(f"{module.path}/@v/{module.version}.zip", hang(), times=10)
        ada.run(f"new_project first {module} && go mod tidy && go build")
        ada.run(f"node_api 'why?module={module.path}&version={module.version}'", prints=office.teammate.node_id)
        ada.wait_until("node_api projects | grep --quiet /home/ada/first")
    with check("the node downloads a private module with the command's SSH agent"):
        ada.run(f"with_agent download {PRIVATE_MODULE}@v1.0.0")
    with check("`doctor` finds no problem, and `logs` shows the log"):
        ada.run("p2pmods doctor")
        ada.run("p2pmods logs", prints=r"\d\d:\d\d:\d\d")
    with check("`go` works right after the node is killed"):
        ada.run(f"kill -KILL $(node_field pid) && download {office.upstream.new_module()}")
    with check("`off` closes the port, and `go` works"):
        port = _agreed_port(ada)
        ada.run("p2pmods off")
        expect(not ada.run(f"ss --no-header --listening --tcp sport = :{port}"), "the port is still open")
        office.download(ada)
    with check("`on` restores the service, and `go` starts a stopped node"):
        ada.run("p2pmods on && p2pmods stop")
        ada.run_failing("systemctl --user is-active p2pmods.service", prints="inactive")
        office.download(ada)
        ada.run("systemctl --user is-active p2pmods.service")


def logout(office: Office) -> None:
    """A member in strict mode runs `go` without being logged in."""
    check = office.report.check
    root = office.guest.root
    ada = office.member("ada")
    with check("`join` announces and enables lingering"):
        expect("Enable lingering" in office.join_outputs["ada"], office.join_outputs["ada"])
        expect(_is_lingering(office, ada), "ada is not lingering")
    office.guest.log_out(ada)
    with check("`go` works under `sudo -iu` after logout"):
        root.run(f"sudo -iu ada download {office.upstream.new_module()}")
    with check("`go` works in a system unit, as in a CI runner"):
        root.run(f"systemd-run --pipe --wait --uid ada bash -lc 'download {office.upstream.new_module()}'")


def uninstall(office: Office) -> None:
    """Two members uninstall, and one of them had lingering before."""
    check = office.report.check
    ada = office.member("ada")
    with check("`uninstall` restores Go's settings, and leaves no process, unit or file"):
        ada.run("p2pmods uninstall --yes")
        expect(ada.run("go env GOPROXY").strip() == office.upstream.url, "GOPROXY was not restored")
        office.download(ada)
        leftovers = ada.run(
            "ps -o args= -U ada | grep 'p2pmod[s] up'; systemctl --user list-units --all --no-legend 'p2pmods*'; "
            "find .config .local -name '*p2pmods*'"
        )
        expect(not leftovers, leftovers)
    with check("`uninstall` disables the lingering that p2pmods enabled"):
        expect(not _is_lingering(office, ada), "ada is still lingering")
    with check("`uninstall` keeps the lingering that an administrator enabled"):
        bob = office.member("bob")
        office.guest.root.run("loginctl enable-linger bob")
        bob.run("p2pmods uninstall --yes")
        expect(_is_lingering(office, bob), "bob is no longer lingering")


def smoke(office: Office) -> None:
    """A user without an installation runs the smoke test."""
    cy = office.guest.account("cy")
    with office.report.check("the smoke test passes with systemd"):
        cy.run("mkdir smoke && ln -s /srv/new/checkout/tests smoke")
        cy.run(f"cd smoke && PYTHONPATH=/srv/pytest {_VENV}/bin/python -m tests.smoke --require-service")
    office.guest.log_out(cy)


def repair(office: Office) -> None:
    """A script replaces a member's GOPROXY, and p2pmods is reinstalled under the running node."""
    check = office.report.check
    ada = office.member("ada")
    office.download(ada)
    with check("the node removes GONOPROXY, and `on` repairs the setup"):
        ada.run(f"go env -w GOPROXY={office.upstream.url}")
        ada.wait_until('test "$(go env GONOPROXY)" = "$(go env GOPRIVATE)"')
        ada.run("p2pmods on", prints="repaired")
        ada.run("go env GONOPROXY", prints="p2pmods")
    with check("the node restarts itself after its files have changed"):
        pid = ada.run("node_field pid").strip()
        office.guest.root.run(f"touch {_VENV}/lib/*/site-packages/p2pmods/__init__.py")
        ada.wait_until(f'pid=$(node_field pid) && test -n "$pid" && test "$pid" != {pid}')
        office.download(ada)


def upgrade(office: Office) -> None:
    """A user upgrades from an old release."""
    check = office.report.check
    eva = office.go_user("eva")
    eva.run("p2pmods init --yes")
    cached = office.upstream.new_module()
    eva.run(f"download {cached}")
    old_version = eva.run("node_field version")
    old_api = eva.run("node_field api")

    eva.run("cd .local/share/pipx/venvs && mv p2pmods ~/old-release")
    office.guest.root.run("mv /srv/eva-new ~eva/.local/share/pipx/venvs/p2pmods")
    with check("the old node keeps serving after its files are replaced"):
        eva.run(f"GOPROXY=$(node_field api) download {office.upstream.new_module()}")
    with check("`stop` and `start` run the new version, with the same port and cache"):
        eva.run("p2pmods stop && p2pmods start")
        expect(eva.run("node_field version") != old_version, "the old version is running")
        expect(eva.run("node_field api") == old_api, "the port has changed")
        eva.run(f"GOPROXY=$(node_field api)/cached-only download {cached}")
    with check("after `init`, `go` starts a stopped node on that port"):
        eva.run("p2pmods init --yes && p2pmods stop")
        office.download(eva)
        expect(old_api.strip().endswith(f":{_agreed_port(eva)}"), "the port has changed")
    office.guest.log_out(eva)


def _is_lingering(office: Office, user: Account) -> bool:
    return user.name in office.guest.root.run("ls /var/lib/systemd/linger").split()


def _agreed_port(user: Account) -> int:
    """Return the port of the running node. Raises BenchFailed unless GOPROXY and the socket unit have it too."""
    output = user.run("node_field api && go env GOPROXY && systemctl --user show p2pmods.socket --property Listen")
    ports = re.findall(r"127\.0\.0\.1:(\d+)", output)
    expect(len(ports) == 3 and len(set(ports)) == 1, f"{output}the node, GOPROXY and the socket disagree")
    return int(ports[0])
