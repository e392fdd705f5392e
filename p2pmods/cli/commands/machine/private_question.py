"""The setup's question whether to share private modules with a team, and by which route `go` gets them."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

import click

from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.commands.machine.init_plan import with_answer
from p2pmods.cli.commands.teams.team_plan import exposure_lines
from p2pmods.cli.installer.go.goprivate import node_route_obstacle
from p2pmods.cli.options import with_default
from p2pmods.cli.terminal.output import ask, confirm, echo, print_rows
from p2pmods.config.setup_record import PrivateVia
from p2pmods.config.values import Replicate

if TYPE_CHECKING:
    from p2pmods.cli.commands.machine.init_plan import Plan

private_via_option = click.option(
    "--private-via",
    type=click.Choice([route.value for route in PrivateVia]),
    callback=lambda _context, _option, value: value and PrivateVia(value),
    help=with_default(
        "Choose whether `go` downloads shared private modules from your Git host or from the node.",
        "your earlier choice, otherwise node",
    ),
)
_ROUTES: Final = {
    PrivateVia.GIT: (
        "`go` keeps downloading them from your Git host; in an outage, fetched commits still build, and other "
        "commands need `p2pmods run`."
    ),
    PrivateVia.NODE: (
        "`go` requests them from the node, even in an outage, but downloads need the node, some forms of `go get` "
        "differ, and a command that overrides GOPROXY sends their paths to that proxy."
    ),
    None: "`go` keeps requesting them through GOPROXY, as your GONOPROXY says.",
}


def print_consequences(plan: Plan) -> None:
    """Print what sharing private modules means, for a user who is not asked."""
    _print_exposure(plan)
    if plan.team is None or not plan.team.wanted.patterns:
        return
    echo(_ROUTES[plan.route])
    if plan.route is PrivateVia.NODE and plan.machine.private_via is None:
        echo(f"hint: to keep downloading them from your Git host, run `{suggest('team setup --private-via git')}`")


def ask_about_private_modules(plan: Plan) -> Plan:
    """Return the plan for the user's answer. The default is not to share, unless the modules are shared already."""
    if plan.team is None or not plan.team.offered:
        return plan
    sharing = with_answer(plan, shares=True)
    echo("\nYour team can also share private modules, so that builds work while your Git host is down.")
    _print_exposure(sharing)
    if plan.service.config.replicate in (None, Replicate.TEAM):
        echo("This machine then also keeps copies of the private modules that your teammates' projects need.")
    question = f"Share private modules with team {plan.team.wanted.name}?"
    is_shared = bool(plan.team.wanted.patterns)
    if sharing.route is not None and plan.request.private_via is None and node_route_obstacle(os.environ) is None:
        print_rows((route, _ROUTES[route]) for route in PrivateVia)
        chosen = _ask_for_route(question, sharing.route, is_shared=is_shared)
        answered = sharing if chosen is sharing.route else with_answer(plan, shares=chosen is not None, route=chosen)
    else:
        echo(_ROUTES[sharing.route])
        answered = sharing if confirm(question, default=is_shared) else with_answer(plan, shares=False)
    earlier = list(plan.go_steps())
    if further := [step for step in answered.go_steps() if step not in earlier]:
        echo("This will also:")
        print_rows(("-", step) for step in further)
    return answered


def _ask_for_route(question: str, usual: PrivateVia, *, is_shared: bool) -> PrivateVia | None:
    """Return the chosen route, or None for no. A plain yes chooses the `usual` route."""
    default = usual.value if is_shared else "no"
    choices = "/".join(word.upper() if word == default else word for word in (*PrivateVia, "no"))
    while True:
        answer = ask(f"{question} [{choices}]", default=default)
        if answer in ("", "n", "no"):
            return None
        if answer in ("y", "yes"):
            return usual
        if answer in list(PrivateVia):
            return PrivateVia(answer)


def _print_exposure(plan: Plan) -> None:
    if plan.team is not None:
        for line in exposure_lines(plan.service.config, plan.team.wanted):
            echo(line)
