"""The setup's question whether to share private modules with a team, and by which route `go` gets them."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

import click

from p2pmods.base.suggested_commands import suggest
from p2pmods.cli.commands.machine.init_plan import with_answer
from p2pmods.cli.commands.teams.team_plan import cached_private_modules, exposure_lines, exposure_rule
from p2pmods.cli.installer.go.goprivate import node_route_obstacle
from p2pmods.cli.options import with_default
from p2pmods.cli.terminal.output import ask, confirm, echo, first_few, print_rows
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
    PrivateVia.GIT: "`go` keeps using your Git host, and fetched commits build in an outage.",
    PrivateVia.NODE: (
        "`go` works in an outage but needs the node, some forms of `go get` differ, and a command that overrides "
        "GOPROXY leaks their paths."
    ),
    None: "`go` keeps requesting them through GOPROXY, as your GONOPROXY says.",
}


def print_consequences(plan: Plan) -> None:
    """Print what sharing private modules means, for a user who is not asked."""
    if plan.team is None:
        return
    for line in exposure_lines(plan.service.config, plan.team.wanted):
        echo(line)
    if not plan.team.wanted.patterns:
        return
    echo(_ROUTES[plan.route])
    if plan.route is PrivateVia.NODE and plan.machine.private_via is None:
        echo(f"To keep using your Git host, run `{suggest('team setup --private-via git')}`.")


def ask_about_private_modules(plan: Plan) -> Plan:
    """Return the plan for the user's answer. The default is no, unless the modules are shared or in `--private`."""
    if plan.team is None or not plan.team.offered:
        return plan
    sharing = with_answer(plan, shares=True)
    _print_offer(sharing)
    question = f"Share private modules with team {plan.team.wanted.name}?"
    is_shared = bool(plan.team.wanted.patterns or plan.request.private)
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


def _print_offer(sharing: Plan) -> None:
    assert sharing.team is not None
    config = sharing.service.config
    team = sharing.team.wanted
    sentences = [f"If you agree, teammates can download {exposure_rule(team)}."]
    if config.replicate in (None, Replicate.TEAM):
        sentences.append("You keep copies of theirs.")
    if cached := cached_private_modules(config, team):
        sentences.append(f"Cached now: {first_few(cached, 1)}.")
    echo()
    echo(" ".join(sentences))
