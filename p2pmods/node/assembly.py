"""Builds all parts of a node from its settings and connects them."""

from __future__ import annotations

import secrets
import signal
import time
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import structlog
import trio

from p2pmods import __version__
from p2pmods.alarms.raising import Alarms, Receivers
from p2pmods.api.app import App
from p2pmods.api.build_watcher import GoBuilds
from p2pmods.api.bulk_fetch import Prefetch
from p2pmods.api.control import ControlApi
from p2pmods.api.go_sessions import GoSessions
from p2pmods.api.metrics import Metrics
from p2pmods.api.module_proxy import DownloadApi
from p2pmods.api.publishing import PublishApi
from p2pmods.api.sessions import Tokens
from p2pmods.api.share import Share
from p2pmods.api.sumdb import ChecksumApi
from p2pmods.buildcache.service import BuildCache
from p2pmods.concurrency.supervision import border, log_fault, supervised
from p2pmods.config.privacy import Privacy
from p2pmods.config.self_address import OwnAddresses
from p2pmods.config.setup_record import strict_token
from p2pmods.control.importing import Importer
from p2pmods.control.publishing import Publisher
from p2pmods.control.running_node import ControlCommands
from p2pmods.errors import UserError
from p2pmods.fetch.cooldown import Cooldown
from p2pmods.fetch.fetcher import Fetcher
from p2pmods.fetch.peers.client import PeerFetching, RelayFetching
from p2pmods.fetch.peers.metadata_cache import SmallFilesForPeers
from p2pmods.fetch.peers.private_modules import Colleagues
from p2pmods.fetch.policy_check import PolicyCheck
from p2pmods.fetch.prefetch import LookAhead
from p2pmods.fetch.projects import Projects
from p2pmods.fetch.recent_failures import Failures
from p2pmods.fetch.version_lists import Listings, no_neighbours
from p2pmods.fetch.withdrawals import Withdrawals
from p2pmods.gocmd.settings import GoSettings
from p2pmods.httpd.guard import allowed_hosts
from p2pmods.httpd.listening import url_of
from p2pmods.httpd.server import Server
from p2pmods.ingest.burst_detector import BurstDetector
from p2pmods.ingest.ingester import Intake
from p2pmods.ingest.manifests import Manifests
from p2pmods.ingest.prover import Proofs
from p2pmods.ingest.stream_prover import GateProofs
from p2pmods.mesh.membership.names import MachineNames
from p2pmods.mesh.upload_policy import UploadRate
from p2pmods.node import open_files as openfiles
from p2pmods.node.build_sumdb import build_checksums
from p2pmods.node.build_upstream import Outside
from p2pmods.node.health import CheckedClock, health_report
from p2pmods.node.node import Node
from p2pmods.node.node_file import NodeFile, remove_node_file, write_node_file
from p2pmods.node.storage import Storage
from p2pmods.node.swarm_runner import MeshParts, NodeKey
from p2pmods.node.swarms import Swarms, in_only_swarm
from p2pmods.protocol.identity.key import SEED_SIZE
from p2pmods.sharing.files import public_files
from p2pmods.sharing.manifest_signer import Vouching
from p2pmods.sharing.withdrawal_reports import WithdrawalReports
from p2pmods.store.datadir.identity_file import load_or_create
from p2pmods.trust.manifest import Signers

if TYPE_CHECKING:
    import socket
    from collections.abc import Mapping, Sequence

    from p2pmods.concurrency.supervision import Tasks
    from p2pmods.config import Config
    from p2pmods.httpd.message import Request
    from p2pmods.node.limits import NodeLimits
    from p2pmods.store.store import Store

log = structlog.get_logger()

STOPPING: Final = 10.0  # seconds for the last commits to reach the disk


class Assembly:
    """The parts of one node. `serve` runs them."""

    def __init__(
        self, config: Config, store: Store, environ: Mapping[str, str], background: Tasks, limits: NodeLimits
    ) -> None:
        self._limits = limits
        try:
            config = in_only_swarm(config)
        except UserError as error:
            log.warning("failed to load teams; not joining any swarm", reason=str(error))
        self._config = config
        self._store = store
        self._started = time.monotonic()
        self._secret = secrets.token_urlsafe(32)
        key = load_or_create(config.data, secrets.token_bytes(SEED_SIZE))
        self._url = ""
        self._background = background
        go = GoSettings(environ)
        self._privacy = Privacy(config, go)
        self._outside = Outside(config, environ, go, self._privacy, lambda: self._url, limits.upstream)
        self._upstream = self._outside.upstream
        self._clock = CheckedClock(self._upstream.statistics)
        self._failures = Failures(time.time)
        self._receivers = Receivers(time.time)
        self._alarms = Alarms(store, self._receivers)
        self._names = MachineNames(config.data, config.name)
        self._node_key = NodeKey(config.data, key)
        self._is_ci = bool(environ.get("CI"))
        self._swarms = Swarms(config, self._privacy, background)
        self._checksums, self._checksums_for_peers = build_checksums(
            config,
            self._upstream,
            self._alarms,
            is_private=self._privacy.is_private,
            peers=self._swarms.checksum_peers,
            clock=self._clock.latest,
            nursery=background,
            limits=limits,
        )
        self._share: Share | None = None
        self._burst = burst = BurstDetector()
        self._proofs = Proofs(
            store,
            self._checksums,
            self._alarms,
            self._receivers,
            burst,
            is_public=self._is_public,
            nursery=background,
            limits=self._limits.proofs,
        )
        storage = Storage(config, store, self._proofs, burst, self._upstream, self._swarms, background, limits)
        self._storage, self._module_cache, self._holdings = storage, storage.module_cache, storage.holdings
        self._write_behind, self._disk_limiter = storage.write_behind, storage.disk_limiter
        setup = partial(strict_token, config.data)  # read anew each time: it may come while the node runs
        self._tokens = Tokens(setup=setup, api=config.api_token, monotonic=time.monotonic, limits=limits.api)
        self._privacy.sessions = self._tokens.private
        self._projects = Projects(config.data, self._holdings, time.time, limits.store)
        self._go_sessions = GoSessions(
            self._tokens,
            self._privacy,
            self._projects,
            config,
            environ,
            background,
            self._swarms.neighbours.tell_apart,
            limits.api,
        )
        self._signers = Signers(frozenset(config.signers), config.need, own=self._node_key.node_id)
        self._build_cache = BuildCache(
            config.data,
            self._swarms.meshes,
            lambda: self._node_key.private,
            self._signers,
            self._alarms,
            background,
            limits.compiled,
        )
        self._environ = environ
        self._commands = ControlCommands(
            store,
            self._holdings,
            proofs=self._proofs,
            checksums=self._checksums,
            upstream=self._upstream,
            failures=self._failures,
            write_behind=self._write_behind,
            neighbours=self._swarms.neighbours,
            about=self._about,
            is_scanned=lambda: storage.upkeep.is_scanned,
            limit=storage.disk_limit,
        )
        self._upstream.when_lost(lambda: log.info(self._commands.outage()))

    def _is_public(self, path: str) -> bool:
        """Whether the checksum database may be told of this module path."""
        return not self._privacy.no_sumdb.matches(path)

    def _is_public_to_client(self, path: str) -> bool:
        """The same for a client's request, whose path is noted as requested."""
        self._privacy.note_asked(path)
        return self._is_public(path)

    async def serve(self, listeners: Sequence[socket.socket], task_status: trio.TaskStatus[Node]) -> None:
        """Serve on `listeners` until cancelled; started with the Node once it answers."""
        config = self._config
        self._url = url_of(listeners[0])
        port = listeners[0].getsockname()[1]
        go_builds = GoBuilds(self._build_cache, self._privacy, OwnAddresses(config.listen, self._url), self._environ)
        server = self._build_server(
            allowed_hosts(port, (*config.allowed_hosts, listeners[0].getsockname()[0])), go_builds
        )
        await self._background.start(self._storage.upkeep.run)
        await self._outside.start(self._background)
        await self._background.start(supervised, "checksum database", self._checksums.run)
        await self._swarms.start()
        await self._background.start(supervised, "private module withdrawal", self._swarms.withdraw_private)
        await self._background.start(supervised, "commands", self._tokens.run)
        await self._background.start(supervised, "builds", go_builds.run)
        node = Node(
            config,
            self._url,
            self._store,
            self._upstream,
            self._checksums,
            self._proofs,
            self._commands,
            self._swarms,
            self._node_key,
            server,
        )
        try:
            async with trio.open_nursery() as nursery:
                await nursery.start(server.run, listeners)
                nursery.start_soon(self._swarms.finish_uploads)
                self._write_facts()
                self._swarms.on_new_first = self._write_facts
                task_status.started(node)
        finally:
            remove_node_file(config.data)
            with trio.CancelScope(shield=True, deadline=trio.current_time() + STOPPING):
                for last in (self._swarms.say_farewell, self._write_behind.wait_empty):
                    with border("stopping"):
                        await last()

    def close(self) -> None:
        """Close the sockets to upstreams and peers, after all tasks have ended."""
        self._outside.close()
        self._swarms.close()

    def _write_facts(self) -> None:
        facts = NodeFile(self._url, self._swarms.address, self._node_key.node_id, self._secret)
        try:
            write_node_file(self._config.data, facts)
        except OSError as error:
            log.warning("failed to write node.json; commands will not find this node", reason=error.strerror)

    def _build_server(self, hosts: frozenset[str], go_builds: GoBuilds) -> Server:
        gate_proofs = GateProofs(
            self._proofs, self._background, wait_calm=self._proofs.wait_calm, limits=self._limits.proofs
        )
        checksums_for_peers = None if self._swarms.problem is not None else self._checksums_for_peers
        peer_fetching = kept_for_peers = colleagues = None
        self._store.trust(self._signers)
        policy_check, reports = self._build_policy_check()
        manifests = Manifests(self._store.manifests, self._signers, self._alarms, self._background)
        intake = Intake(self._store, self._proofs, self._alarms, self._write_behind, manifests)
        if checksums_for_peers is not None:
            peer_fetching = PeerFetching(
                intake,
                self._checksums,
                self._proofs,
                gate_proofs,
                self._swarms.meshes,
                clock=time.time,
                limits=self._limits.search,
            )
            colleagues = Colleagues(intake, manifests, peer_fetching.meshes, limits=self._limits.search)
            kept_for_peers = SmallFilesForPeers(
                self._module_cache,
                self._upstream,
                checksums_for_peers,
                peer_fetching,
                nursery=self._background,
                clock=time.time,
                monotonic=time.monotonic,
            )
        fetcher = Fetcher(
            self._store,
            self._module_cache,
            self._upstream,
            holdings=self._holdings,
            proofs=self._proofs,
            intake=intake,
            policy_check=policy_check,
            failures=self._failures,
            write_behind=self._write_behind,
            nursery=self._background,
            peer_fetching=peer_fetching,
            colleagues=colleagues,
            kept_for_peers=kept_for_peers,
            clock=time.time,
            monotonic=time.monotonic,
            limits=self._limits.search,
        )
        vouching = Vouching(self._store, self._module_cache, fetcher, manifests, lambda: self._node_key.private)
        if checksums_for_peers is not None:
            relay = RelayFetching(
                self._store,
                checksums_for_peers,
                self._alarms,
                self._disk_limiter,
                self._write_behind,
                self._background,
            )
            parts = MeshParts(
                self._node_key,
                self._store,
                self._is_ci,
                fetcher,
                (relay.serve, reports.serve, self._build_cache.serve),
                intake,
                self._checksums,
                checksums_for_peers,
                gate_proofs,
                vouching,
                self._holdings,
                self._upstream,
                self._disk_limiter,
                self._privacy.is_private,
                self._swarms.owns,
                UploadRate(None),
                self._names,
                self._limits.mesh,
            )
            self._swarms.build(parts)
            self._upstream.when_back(self._swarms.pardon_all)  # in the outage they had nothing to give
        cooldown = Cooldown(
            self._config.cooldown,
            self._checksums,
            fetcher,
            self._upstream,
            is_private=self._privacy.is_private,
            clock=self._clock.earliest,
            limits=self._limits.search,
        )
        self._commands.held_back = cooldown.report
        listings = Listings(
            self._store,
            self._holdings,
            self._upstream,
            fetcher,
            self._failures,
            write_behind=self._write_behind,
            nursery=self._background,
            neighbours=peer_fetching.versions if peer_fetching is not None else no_neighbours,
            colleagues=colleagues,
            cooldown=cooldown,
        )
        look_ahead = LookAhead(
            fetcher,
            self._holdings,
            policy_check,
            self._burst,
            self._background,
            is_public=lambda path: not self._privacy.is_private(path),
            may_fetch=self._may_fetch_ahead,
        )
        download = DownloadApi(
            self._store,
            fetcher,
            listings,
            self._receivers,
            self._write_behind,
            self._failures,
            look_ahead,
            is_proof_wanted=self._proofs.is_wanted,
        )
        if self._checksums_for_peers is not None:
            is_private = self._privacy.is_private
            files = public_files(
                self._store, self._checksums_for_peers, is_private, self._holdings, fetcher, vouching
            )
            self._share = Share(
                files,
                policy_check,
                self._checksums,
                self._checksums_for_peers,
                self._background,
                self._node_key.node_id,
                self._limits.api,
            )
        control = ControlApi(
            self._commands,
            self._tokens,
            self._go_sessions,
            go_builds,
            self._privacy,
            self._swarms,
            Importer(self._store, intake, self._proofs, self._checksums, manifests, self._write_behind),
            self._share,
            self._projects,
            self._config,
            partial(Prefetch, download, look_ahead, self._background),
            secret=self._secret,
            url=lambda: self._url,
            monotonic=time.monotonic,
            metrics=lambda: metrics.text(),
            stop=partial(signal.raise_signal, signal.SIGINT),  # as Ctrl-C does, also on Windows
            limits=self._limits.api,
        )
        names = frozenset({self._checksums.name})
        app = App(
            self._tokens,
            self._go_sessions,
            download,
            ChecksumApi(self._checksums, names, self._failures, is_public=self._is_public_to_client),
            control,
            PublishApi(
                Publisher(self._store, self._module_cache, fetcher, self._proofs, manifests, colleagues),
                self._store,
                self._swarms.sharing,
                data=self._config.data,
                secret=self._secret,
            ),
            hosts,
            note_asked=self._privacy.note_asked,
        )
        server = Server(
            app.handle,
            limits=openfiles.limits_for(self._storage.max_open_files),
            fast=app.fast,
            admit=app.admit,
            body_limit=app.body_limit,
            on_error=_log_error,
            is_urgent=app.is_urgent,
            downloaded=self._downloaded,
        )
        metrics = Metrics(
            self._store.statistics,
            server.statistics,
            self._upstream.statistics,
            self._checksums.statistics,
            self._commands.unproven,
            self._swarms.neighbours.peers,
            self._failures,
            lambda: self._write_behind.unstored,
        )
        return server

    def _build_policy_check(self) -> tuple[PolicyCheck, WithdrawalReports]:
        store, limits, is_private = self._store, self._limits.policy, self._privacy.is_private
        withdrawals = Withdrawals(store, self._write_behind, self._alarms, self._projects)
        check = PolicyCheck(
            store, self._upstream, withdrawals, self._background, is_private=is_private, limits=limits
        )
        reports = WithdrawalReports(check, self._swarms.meshes, withdrawals.has_file, self._background, limits)
        withdrawals.report = reports.send
        self._commands.needs_verdict = check.is_due
        return check, reports

    def _downloaded(self) -> int:
        """Return the bytes received from upstream hosts and peers so far."""
        from_peers = sum(mesh.receiving.by_peer.total.bytes for mesh in self._swarms.meshes())
        return from_peers + sum(host.received for host in self._upstream.statistics().hosts)

    async def _may_fetch_ahead(self) -> bool:
        """Waits until it is known whether the line is metered."""
        policy = self._swarms.policy
        await policy.line_known.wait()
        return not policy.is_metered and self._disk_limiter.why_full() is None

    def _about(self) -> dict[str, Any]:
        return {
            "node_id": self._node_key.node_id,
            "name": self._names.own or None,
            "version": __version__,
            "api": self._url,
            "peer": self._swarms.address,
            "private": self._privacy.to_json(),
            "swarms": self._swarms.report(),
            "share": self._share and self._share.report(),
            "commands": self._go_sessions.report(),
            "health": health_report(self._upstream.statistics(), self._swarms.first),
            "uptime_s": round(time.monotonic() - self._started, 3),
        }


def _log_error(request: Request | None, error: BaseException) -> None:
    log_fault("request handler", error, target=request and request.target)
