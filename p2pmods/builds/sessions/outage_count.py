"""Counts the `go` commands that the node has carried through an outage.

A user does not notice an outage that the node hides, so the node reports how often that has happened. A command
counts if it succeeded with an old answer, or with a copy of a file whose source was failing.

Where the system does not report a command's exit status, it has succeeded unless one of its requests has failed.

A command that gets only copies sends nothing to the upstream. If an earlier request has failed, the node cannot know
whether that outage still lasts, so it asks the source once, after the command has ended. It does the same for a
Git host under `p2pmods run` on a workstation, because it cannot see the failure of the plain `go` command that
usually comes first. `go` alone would have asked that host too. Otherwise the count costs no request.
"""

from __future__ import annotations

import weakref
from typing import TYPE_CHECKING

import trio

from p2pmods.base.concurrency.request_context import ClientEnv, RequestContext, set_context
from p2pmods.store.trust.evidence import SourceKind

if TYPE_CHECKING:
    from collections.abc import Collection

    from p2pmods.base.concurrency.supervision import Tasks
    from p2pmods.builds.sessions.session import Session
    from p2pmods.config.privacy.privacy import Privacy
    from p2pmods.proxy.ingest.fetch_result import FetchResult
    from p2pmods.sources.upstream.goproxy_list import Upstream
    from p2pmods.sources.upstream.net.web_routes import CommandRoute
    from p2pmods.store.savings import Savings


class OutageCount:
    """Decides which commands count toward `outage_commands`."""

    def __init__(
        self, upstream: Upstream, privacy: Privacy, savings: Savings, nursery: Tasks, *, is_workstation: bool
    ) -> None:
        self._is_workstation = is_workstation
        self._upstream = upstream
        self._privacy = privacy
        self._savings = savings
        self._nursery = nursery

    def needs_session(self, path: str) -> bool:
        """Return whether a client that gets module `path` may count, and so must be identified before it exits."""
        return self._upstream.may_be_failing(path)

    def record_file(self, session: Session, result: FetchResult) -> None:
        """Record that the command has received a file."""
        if result.source not in (SourceKind.UPSTREAM, SourceKind.VCS):
            path = result.key.module.path
            session.stats.record_copy(path, is_rescue=self._has_failed(session, path))

    def finish(self, session: Session) -> None:
        """Count the command that has just ended, if it was rescued."""
        if session.token:  # Each `go` command under `p2pmods run` has a session of its own.
            return
        outcome = session.stats.finish_command()
        has_succeeded = None if session.exit_watch is None else session.exit_watch.finish()
        if has_succeeded is None:
            has_succeeded = not (outcome.has_failed_request or session.has_failed_lookup)
        if not has_succeeded:
            return
        if (session.is_offline or self._upstream.is_forced_offline) and self._upstream.has_network:
            return  # The user has chosen not to ask, so no source has failed.
        if outcome.is_rescued or any(self._has_failed(session, path) for path in outcome.copied_paths):
            self._savings.count_outage_command()
        elif outcome.copied_paths and session.has_environment:  # Its patterns say where a path may be sent.
            self._nursery.start_soon(
                self._count_if_failing, session, session.client_env, session.web_route, outcome.copied_paths
            )

    def _has_failed(self, session: Session, path: str) -> bool:
        return self._upstream.failures.has_failed(path, since=session.first_request_at)

    async def _count_if_failing(
        self, session: Session, client_env: ClientEnv | None, web_route: CommandRoute | None, paths: Collection[str]
    ) -> None:
        """Ask the suspect sources of `paths` as the command would have, until one of them fails."""
        reference = None if client_env is None else weakref.ref(client_env)
        set_context(RequestContext(is_offline=session.is_offline, client_env=reference, web_route=web_route))
        for path in paths:
            await trio.lowlevel.checkpoint()
            with self._privacy.serving(path, session.private):
                if await self._is_failing(session, path):
                    self._savings.count_outage_command()
                    return

    async def _is_failing(self, session: Session, path: str) -> bool:
        may_be_retry = self._is_workstation and session.stats.parent is not None
        if may_be_retry and self._upstream.is_unasked_git_host(path, since=session.first_request_at):
            return await self._upstream.is_failing(path)
        return await self._upstream.is_still_failing(path)
