"""The `p2pmods` command and the table of its subcommands.

The table has only what a list of commands needs, so that `--help` and completion import no implementation. A
command's flags and the rest of its help are declared on the function that its row names.
"""

from __future__ import annotations

from importlib import import_module
from typing import Final

import click

from p2pmods.cli.client.settings_and_store import version_check_pending
from p2pmods.cli.command_classes import AlarmGroup, AppGroup, LazyCommand, nest_commands
from p2pmods.cli.commands.about import show_version
from p2pmods.cli.options import print_group_help

# Each row has a command, its function, and a summary that starts with a verb. A group comes before its subcommands.
COMMANDS: Final = (
    LazyCommand("init", "machine.init.init", "Set up this machine to share with any node on the LAN."),
    LazyCommand("join", "machine.init.join", "Set up this machine and join a team."),
    LazyCommand("up", "lifecycle.node_process.run_node_process", "Run a node in the foreground."),
    LazyCommand(
        "run",
        "building.run.run",
        "Run a command with p2pmods as its GOPROXY.",
        context_settings={"allow_interspersed_args": False},
    ),
    LazyCommand("check", "building.check.check", "Check whether a project can build offline."),
    LazyCommand("get", "building.get.get", "Prefetch a project's dependencies, or a module."),
    LazyCommand("export", "sharing.export.export", "Copy a project's dependencies to a directory or USB drive."),
    LazyCommand(
        "import",
        "sharing.import_.import_modules",
        "Import modules from a directory, a USB drive or a bucket.",
        context_settings={"obj": lambda url: import_module("p2pmods.features.buckets.commands").BucketSource(url)},
    ),
    LazyCommand("nearby", "sharing.nearby.nearby", "Share public modules with anyone on this network for 12 hours."),
    LazyCommand("share", "features.workshops.commands.share", "Serve modules to machines that do not have p2pmods."),
    LazyCommand("publish", "sharing.publish.publish", "Publish a version of a private module to your team."),
    LazyCommand("pause", "sharing.peers_offered_pause.pause", "Pause uploads to peers."),
    LazyCommand("resume", "sharing.peers_offered_pause.resume", "Resume uploads to peers."),
    LazyCommand("status", "health.status.status", "Show whether p2pmods is working."),
    LazyCommand("open", "health.open_dashboard.open_dashboard", "Open the dashboard in your browser."),
    LazyCommand(
        "peers", "sharing.peers_offered_pause.peers", "List teammates and other peers, and the traffic with each."
    ),
    LazyCommand("offered", "sharing.peers_offered_pause.offered", "List what this node offers to peers."),
    LazyCommand("why", "cache.why.why", "Show where a module came from and how it was verified."),
    LazyCommand("doctor", "health.doctor.doctor", "Diagnose configuration and network problems."),
    LazyCommand("clean", "cache.clean.clean", "Free disk space by removing modules that no project needs."),
    LazyCommand("verify", "cache.verify_rm.verify", "Check cached files for corruption."),
    LazyCommand("rm", "cache.verify_rm.remove", "Remove a module version and block it."),
    LazyCommand("hash", "cache.hash.hash_zip", "Print the go.sum hash of a module zip."),
    LazyCommand("setup", "machine.setup.setup", "Configure the `go` command to use p2pmods."),
    LazyCommand("off", "machine.on_off.off", "Turn p2pmods off, and keep its cache and your team."),
    LazyCommand("on", "machine.on_off.on", "Set up this machine without a team, or turn p2pmods on again."),
    LazyCommand("start", "lifecycle.service.start", "Start only the node; before setup, it is open to the LAN."),
    LazyCommand("stop", "lifecycle.service.stop", "Stop the running node."),
    LazyCommand("restart", "lifecycle.service.restart", "Restart the node, or start it if it is stopped."),
    LazyCommand("logs", "lifecycle.logs.show", "Show the node's log."),
    LazyCommand("uninstall", "machine.uninstall.uninstall", "Remove p2pmods's service, settings and data."),
    LazyCommand("demo", "lifecycle.demo.demo", "Run a short demo with three local nodes."),
    LazyCommand("version", "about.show_version", "Print the version of p2pmods."),
    LazyCommand("help", "about.show_help", "Show the help for a command, or list all commands."),
    LazyCommand("config", "machine.config.show_or_change", "Show or change the settings."),
    LazyCommand("config get", "machine.config.get", "Print the value of a setting."),
    LazyCommand("config set", "machine.config_set.change_setting", "Change a setting and apply it."),
    LazyCommand("config unset", "machine.config_set.unset", "Restore the default of a setting and apply it."),
    LazyCommand("projects", "building.projects.show", "List, add and remove the projects that are kept buildable."),
    LazyCommand("projects list", "building.projects.list_projects", "List the projects."),
    LazyCommand(
        "projects add", "building.projects.add", "Add a project, so that it is kept even if you do not build it."
    ),
    LazyCommand("projects remove", "building.projects.remove", "Stop keeping a project's modules."),
    LazyCommand("team", "teams.team.group", "Create and manage a team."),
    LazyCommand(
        "team create", "machine.init.create_team", "Set up this machine and create a team that it administers."
    ),
    LazyCommand("team setup", "machine.init.repeat_for_team", "Set up this machine again for its team."),
    LazyCommand("team invite", "teams.team.invite", "Print an invite for new members, or a value for CI jobs."),
    LazyCommand("team list", "teams.team.show", "List the members and the open invites."),
    LazyCommand("team remove", "teams.team_membership.remove", "Remove a member or a CI value."),
    LazyCommand("team approve", "teams.team_membership.approve", "Admit a machine that waits for approval."),
    LazyCommand("team leave", "teams.team_leave.leave", "Leave the team and restore Go's settings."),
    LazyCommand("team admin", "teams.team_membership.admin_group", "Appoint or dismiss an administrator."),
    LazyCommand("team admin add", "teams.team_membership.add_admin", "Make a member an administrator."),
    LazyCommand(
        "team admin remove", "teams.team_membership.remove_admin", "Make an administrator an ordinary member."
    ),
    LazyCommand("team policy", "teams.team_policy.show", "Print, set or accept the team's policy."),
    LazyCommand("team policy set", "teams.team_policy.replace_policy", "Replace the team's policy."),
    LazyCommand(
        "team policy accept", "teams.team_policy.accept", "Accept the new private paths in the team's policy."
    ),
    LazyCommand("swarm", "teams.swarm.group", "Change only which swarms the node is in."),
    LazyCommand("swarm create", "teams.swarm.create", "Create a team and print its invite."),
    LazyCommand("swarm join", "teams.swarm.join", "Join a team with an invite, or rejoin the public swarm."),
    LazyCommand("swarm invite", "teams.swarm.invite", "Print the invite for a team."),
    LazyCommand("swarm rotate", "teams.swarm.rotate", "Revoke a lost machine or a leaked invite."),
    LazyCommand("swarm list", "teams.swarm.show", "List this node's swarms and teammates."),
    LazyCommand("swarm leave", "teams.swarm.leave", "Leave a team or the public swarm."),
    LazyCommand("token", "sharing.token.group", "Create, list and revoke the tokens of a server's clients."),
    LazyCommand("token create", "sharing.token.create", "Create a token and print it once."),
    LazyCommand("token list", "sharing.token.show", "List the names and scopes of the tokens."),
    LazyCommand("token revoke", "sharing.token.revoke", "Revoke a token."),
    LazyCommand("build-cache", "features.build_cache.commands.group", "Share compiled packages with your team."),
    LazyCommand("build-cache on", "features.build_cache.commands.on", "Enable the shared build cache."),
    LazyCommand("build-cache off", "features.build_cache.commands.off", "Disable the shared build cache."),
    LazyCommand(
        "build-cache status",
        "features.build_cache.commands.status",
        "Show whether compiled packages are shared, and how many.",
    ),
    LazyCommand("alarms", "health.alarms.list_alarms", "List, show and clear security alarms.", cls=AlarmGroup),
    LazyCommand("alarms show", "health.alarms.show_alarm", "Show the details of an alarm."),
    LazyCommand("alarms clear", "health.alarms.clear", "Clear alarms that you have investigated."),
    LazyCommand(
        "alarms unfreeze", "health.unfreeze.unfreeze", "Accept records from a frozen checksum database again."
    ),
    LazyCommand("service", "lifecycle.service.group", "Run the node as a background service."),
    LazyCommand("service install", "lifecycle.service.install", "Install and start the service."),
    LazyCommand("service start", "lifecycle.service.start_quietly", "Start the service's node unless it is running."),
    LazyCommand("service remove", "lifecycle.service.remove", "Stop and remove the service."),
    LazyCommand("service status", "lifecycle.service.status", "Show whether the service is installed and running."),
    LazyCommand(
        "service run", "lifecycle.service.run", "Run the service's node and restart it after a crash.", hidden=True
    ),
)
# The sections of `--help`, and those that `help --all` adds. Every command is in one of them.
SECTIONS: Final = {
    "Get started": ("on", "team", "join", "nearby", "share", "status", "open", "doctor"),
    "Build": ("projects", "run", "get", "check", "why", "publish"),
    "Manage": ("stop", "off", "config", "clean", "uninstall", "help"),
}
MORE_SECTIONS: Final = {
    "Share": ("build-cache", "export", "import", "token", "pause", "resume"),
    "Inspect and repair": ("alarms", "logs", "peers", "offered", "verify", "rm", "hash", "demo", "version"),
    "Low-level": ("init", "start", "up", "restart", "service", "setup", "swarm"),
}
# These commands start or stop the node, or report its version themselves.
_WITHOUT_VERSION_WARNING: Final = (
    "init",
    "join",
    "up",
    "stop",
    "restart",
    "service",
    "on",
    "off",
    "uninstall",
    "doctor",
)


@click.group(
    cls=AppGroup,
    commands=nest_commands(COMMANDS),
    sections=SECTIONS,
    more_sections=MORE_SECTIONS,
)
@click.option("--version", is_flag=True, help="Print the version.")
@click.option("--licenses", "--licences", is_flag=True, help="Print the licenses of p2pmods and its dependencies.")
@click.pass_context
def app(ctx: click.Context, version: bool, licenses: bool) -> None:
    """p2pmods is a peer-to-peer Go module proxy for your LAN.

    Each machine runs a node, which caches verified modules and shares them. You download each module once, and keep
    building when the internet is down.

    Examples:
      p2pmods on                     # try it alone, closed to the LAN
      p2pmods team create office     # share modules with a team
      p2pmods join INVITE            # set up each teammate's machine
      p2pmods nearby                 # share at a conference
      p2pmods share                  # serve a class that has only Go
      p2pmods help --all             # list every command
    """
    if version:
        show_version()
        ctx.exit()
    if licenses:
        from p2pmods.base.system.onefile import licenses as all_licenses

        click.echo(all_licenses())
        ctx.exit()
    print_group_help()
    version_check_pending.set(ctx.invoked_subcommand not in _WITHOUT_VERSION_WARNING)
