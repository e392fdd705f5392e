"""Records the projects of the commands that the watcher finds, and their downloads from Git.

A build with a warm cache sends the node no request, but its project must still be prepared for an outage. So the node
also learns of projects from running processes. Only a command that uses this node as its proxy counts, because any
other may have module paths that must not reach the node's upstream.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary, WeakSet

import trio

from p2pmods.base.concurrency.supervision import open_tasks
from p2pmods.builds.sessions.build_watcher import Subscription
from p2pmods.builds.sessions.session import TOKEN_PREFIX
from p2pmods.go.gocmd.arguments import compiles

if TYPE_CHECKING:
    from p2pmods.builds.projects.limits import ProjectLimits
    from p2pmods.builds.sessions.build_watcher import BuildWatcher, Scan, WatchedCommand
    from p2pmods.builds.sessions.go_sessions import GoSessions


async def record_projects(watcher: BuildWatcher, go_sessions: GoSessions, limits: ProjectLimits) -> None:
    """Record each command once, until canceled."""
    recorded: WeakKeyDictionary[WatchedCommand, trio.Event] = WeakKeyDictionary()
    downloads: WeakSet[WatchedCommand] = WeakSet()

    async def record_project(watched: WatchedCommand) -> None:
        command = watched.running.command
        if command.loads_project and await go_sessions.record_build(command, watched.running.program):
            follow_download(watched)  # It builds a tool.
        recorded[watched].set()

    def follow_download(watched: WatchedCommand) -> None:
        if watched not in downloads:
            downloads.add(watched)
            tasks.start_soon(record_download, watched)

    async def record_download(watched: WatchedCommand) -> None:
        await recorded[watched].wait()
        await watched.finished.wait()
        go_sessions.record_download_from_git(watched.running.command)

    async def on_scan(scan: Scan) -> None:
        for watched in filter(_counts, scan.commands):
            command = watched.running.command
            uses_git = watched.may_have_used_git or command.tools  # Nothing else would reveal a tool's modules.
            if watched not in recorded and (uses_git or compiles(command)):
                recorded[watched] = trio.Event()
                tasks.start_soon(record_project, watched)
            if uses_git:
                follow_download(watched)

    await trio.sleep(limits.build_poll_interval)  # The node's start goes first.
    async with open_tasks() as tasks:
        with watcher.subscribed(Subscription(on_scan, limits.build_poll_interval, limits.build_scan_interval)):
            await trio.sleep_forever()


def _counts(watched: WatchedCommand) -> bool:
    # `p2pmods run` has recorded its project already, and has changed the command's private patterns.
    is_wrapped = any(f"/{TOKEN_PREFIX}" in step.redacted for step in watched.downloads.node_entries)
    return watched.uses_node and not is_wrapped
