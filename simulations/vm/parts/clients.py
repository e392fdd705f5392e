"""`go` commands that the node cannot inspect, and programs that have an outdated GOPROXY."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING, Final

from simulations.vm.office import PRIVATE_HOST, PRIVATE_MODULE
from simulations.vm.report import expect

if TYPE_CHECKING:
    from simulations.vm.office import Office

_DISGUISED_GO: Final = {
    "under bubblewrap": "bwrap --unshare-user --dev-bind / / go",
    "that is named go126": "GOROOT=/usr/local/go ~/go126",
}


def newgrp(office: Office) -> None:
    """A member works in a shell with another primary group."""
    check = office.report.check
    upstream = office.upstream
    ada = office.member("ada")

    def leaks_from(host: str) -> list[str]:
        """Request a module that only the shell's GOPRIVATE makes private, and return what the upstream has seen."""
        ada.run_failing(_after_newgrp(f"GOPRIVATE={PRIVATE_HOST},{host} download {host}/lib@v1.0.0"), prints=host)
        return upstream.requests_about(host)

    with check("public downloads work after `newgrp docker`"):
        ada.run(_after_newgrp(f"id -gn && download {upstream.new_module()}"), prints="docker")
    with check("a pattern that an earlier `go` command had stays private"):
        ada.run(f"GOPRIVATE={PRIVATE_HOST},one.example download {upstream.new_module()}")
        leaks = leaks_from("one.example")
        expect(not leaks, f"the upstream saw {leaks}")
    with check("a pattern that an earlier `p2pmods` command had stays private"):
        ada.run(f"GOPRIVATE={PRIVATE_HOST},two.example p2pmods projects")
        leaks = leaks_from("two.example")
        expect(not leaks, f"the upstream saw {leaks}")
    with check("a pattern that the node has never seen is not private, as the security page says"):
        expect(leaks_from("three.example"), "the upstream saw nothing, so the two checks above may prove nothing")
    with check("the error for a module that needs the SSH agent names the cause"):
        ada.run_failing(_after_newgrp(f"with_agent download {PRIVATE_MODULE}@v1.0.1"), prints="newgrp")
    for command in ("status", "doctor"):
        with check(f"`{command}` names the cause"):
            _, output = ada.attempt(_after_newgrp(f"p2pmods {command}"))
            expect("newgrp" in output, output)


def _after_newgrp(line: str) -> str:
    return f"newgrp docker <<<{shlex.quote(f'. /etc/profile; {line}')}"


def sandbox(office: Office) -> None:
    """A sandboxed or renamed `go` needs a denied version, and has another proxy to fall back to."""
    check = office.report.check
    cy = office.go_user("cy")
    denied = office.upstream.new_module()
    reason = "it is under review"
    cy.run("mkdir --parents .config/p2pmods && cp /usr/local/go/bin/go go126")
    cy.write(".config/p2pmods/config.toml", f'[[deny]]\nmodule = "{denied.path}"\nreason = "{reason}"\n')
    cy.run("p2pmods init --yes")
    cy.run("go env GOPROXY", prints=r"\|")
    cy.run(f"new_project denied {denied}")
    for number, (disguise, go) in enumerate(_DISGUISED_GO.items()):
        with check(f"a `go` {disguise} builds an allowed version, but not a denied one"):
            build = f"GOMODCACHE=$(mktemp --directory) {go} build -mod=mod"
            cy.run(f"new_project allowed{number} {office.upstream.new_module()} && {build}")
            cy.run_failing(f"cd denied && {build}", prints=reason)


def editor(office: Office) -> None:
    """A program with the old GOPROXY is running while its user joins the team."""
    check = office.report.check
    cy = office.go_user("cy")
    cy.run("cp /usr/bin/sleep gopls")
    pid = cy.run(f"GOPROXY={office.upstream.url} ./gopls infinity &>/dev/null & echo $!").strip()
    office.member("cy")
    with check("`join` names the program, and asks for a restart"):
        output = office.join_outputs["cy"]
        expect("gopls" in output and "restart" in output, output)
    with check("`status` warns until the program has exited"):
        _, output = cy.attempt("p2pmods status")
        expect("gopls" in output, output)
        output = cy.run(f"kill {pid} && p2pmods status")
        expect("gopls" not in output, output)
    cy.run("systemctl --user disable --now p2pmods.socket p2pmods.service")  # The later parts do not need this node.
