"""Assembles the `status` report of a running node from all of its parts."""

from __future__ import annotations

import time
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING

from p2pmods import __version__
from p2pmods.mesh.report import peer_summary
from p2pmods.node.control.get_and_check import is_now_cached
from p2pmods.node.control.health import attention, find_problems, open_to, settings_report
from p2pmods.node.control.verdict import go_status, verdict
from p2pmods.node.control.withheld_notices import status_notices
from p2pmods.node.health import has_responded, health_report
from p2pmods.proxy.maintenance.disk_limit import limit_in_bytes

if TYPE_CHECKING:
    from p2pmods.base.reports.status import StatusReport
    from p2pmods.builds.sessions.go_sessions import GoSessions
    from p2pmods.node.builders.api import ApiParts
    from p2pmods.node.builders.core import CoreParts, NodeContext
    from p2pmods.node.builders.fetch import FetchParts
    from p2pmods.node.builders.ingest import IngestParts
    from p2pmods.node.builders.sharing import SharingParts
    from p2pmods.node.builders.sumdb import SumdbParts
    from p2pmods.node.builders.upstream import UpstreamParts
    from p2pmods.node.control.store_commands import StoreCommands


@dataclass(frozen=True)
class StatusReporter:
    """Builds `status --json`. It is given the results of all builders, so that a new field needs no new wiring."""

    context: NodeContext
    core: CoreParts
    upstream: UpstreamParts
    sumdb: SumdbParts
    ingest: IngestParts
    fetch: FetchParts
    sharing: SharingParts
    go_sessions: GoSessions
    api: ApiParts

    def report(self, commands: StoreCommands) -> StatusReport:
        """Return the status of the store, completed with the fields that only a running node knows."""
        config, core, features = self.context.config, self.core, self.api.features
        upstream, sumdb = self.upstream.client.statistics(), self.sumdb.client.statistics()
        peers = core.swarms.commands.peers()
        failures = self.fetch.failures.recent(partial(is_now_cached, self.fetch.local_files))
        report: StatusReport = {
            **commands.store_status(limit_in_bytes(config.disk_limit, config.data)),
            "node_id": core.key.node_id,
            "name": core.names.own_name or None,
            "version": __version__,
            "api": self.context.url,
            "peer": core.swarms.address,
            "uptime_s": round(time.monotonic() - self.context.started_at, 3),
            "commands": self.go_sessions.report(),
            "upstream": {
                "state": upstream.state,
                "asked": upstream.is_tried,
                "steps": list(upstream.steps),
                "last_success": upstream.last_success,
                "unreachable": self.upstream.client.reachability.hosts_in_outage(),
                "has_worked": has_responded(upstream) or self.context.store.verdicts.has_any(self.upstream.client.id),
            },
            "peers": [peer_summary(peer) for peer in peers["peers"]],
            "mesh": peers["mesh"],
            "swarms": core.swarms.report(),
            "all_peers": [peer_summary(peer) for peer in core.swarms.commands.peers_in_all_swarms()],
            "failures": [failure.to_json() for failure in failures],
            "old_answers": list(self.fetch.failures.old_answers.values()),
            "private": core.privacy.to_json(),
            "uninspected": self.go_sessions.last_uninspected,
            "serves_remote": not config.listen.is_loopback,
            "settings": settings_report(config),
            "rules": self.context.rules.report(),
            "config": core.changed_settings.report(),
            "share": features.share(),
            "health": health_report(upstream, core.swarms.meshes()),
            "compiled": features.compiled_traffic(),
            "sumdb": {
                "name": sumdb.name,
                "state": sumdb.state,
                "tree": sumdb.tree_size,
                "records": sumdb.records,
                "problem": sumdb.problem,
                "failure": sumdb.failure,
            },
        }
        if (nearby := core.swarms.nearby()["nearby"]) is not None:
            report["nearby"] = nearby
        if (bucket := self.sharing.bucket_report()) is not None:
            report["bucket"] = bucket
        if (https := self.api.server.https) is not None:
            report["https"] = {"url": self.api.server.https_url, "expires": https.certificate.expires_at()}
        if versions := features.unsupported_go():
            report["unsupported_go"] = versions
        if core.gonoproxy_guard.has_removed_line:
            report["gonoproxy_withdrawn"] = True
        if self.api.server.docker is not None:
            report["docker"] = self.api.server.docker.report()
        report["open_to"] = open_to(replace(config, listen=replace(config.listen, port=self.context.port)), report)
        report["go"] = go_status(config.data, self.go_sessions.saved_settings, report)
        report["notices"] = status_notices(report, self.go_sessions.saved_settings)
        report["verdict"] = verdict(report, attention(find_problems(report)))
        return report
