"""Builds the node's HTTP server and its request handlers."""

from __future__ import annotations

import time
from dataclasses import dataclass, field, replace
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING

import trio

from p2pmods.base.concurrency.supervision import log_internal_error
from p2pmods.base.httpd.browser_guard import allowed_hosts
from p2pmods.base.httpd.certificate import ServerCertificate
from p2pmods.base.httpd.server import Server
from p2pmods.base.util.addresses import join_host_port
from p2pmods.builds.projects.go_cache.direct_files import GoRoutes
from p2pmods.builds.sessions.build_watcher import BuildWatcher
from p2pmods.builds.sessions.go_sessions import may_be_go
from p2pmods.builds.sessions.outage_count import OutageCount
from p2pmods.builds.sessions.project_subscriber import record_projects
from p2pmods.config.settings.docker import HOST_NAME as DOCKER_HOST_NAME
from p2pmods.config.settings.self_address import SelfAddresses
from p2pmods.config.state.tokens import tokens_path
from p2pmods.features.build_cache.service import BuildCache
from p2pmods.features.build_cache.subscriber import BuildCacheSubscriber
from p2pmods.features.workshops.guests import Guests
from p2pmods.features.workshops.listener import Share
from p2pmods.features.workshops.peers import GuestPeers
from p2pmods.features.workshops.uplink import GuestUplink
from p2pmods.node import open_files
from p2pmods.node.api.access_log import AccessLog
from p2pmods.node.api.app import Apis, App, Listener
from p2pmods.node.api.authentication import Authenticator
from p2pmods.node.api.bulk_fetch import BulkFetch
from p2pmods.node.api.control import ControlApi
from p2pmods.node.api.dashboard import DashboardKeys
from p2pmods.node.api.dashboard_git_hosts import DashboardGitHosts
from p2pmods.node.api.endpoints.services import NodeServices
from p2pmods.node.api.metrics import Metrics, ResponseCounts
from p2pmods.node.api.module_proxy import ModuleProxyApi
from p2pmods.node.api.probes import Probes, is_probe, is_probe_by_address
from p2pmods.node.api.public_modules import PublicModulesApi
from p2pmods.node.api.publishing import PublishApi
from p2pmods.node.api.sumdb import SumdbApi
from p2pmods.node.docker_listener import DockerListener
from p2pmods.node.http_servers import Https, HttpServers

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.base.httpd.message import HttpExchange, Request, Response
    from p2pmods.base.httpd.parser import ServerLimits
    from p2pmods.base.reports.build_cache import BuildCacheTraffic
    from p2pmods.base.reports.status import ShareReport
    from p2pmods.node.builders.control import ControlParts
    from p2pmods.node.builders.core import CoreParts, NodeContext
    from p2pmods.node.builders.fetch import FetchParts
    from p2pmods.node.builders.ingest import IngestParts
    from p2pmods.node.builders.sharing import SharingParts
    from p2pmods.node.builders.sumdb import SumdbParts
    from p2pmods.node.builders.upstream import UpstreamParts


def _no_traffic() -> BuildCacheTraffic:
    return {"given": {"packages": 0, "bytes": 0}, "received": {"packages": 0, "bytes": 0}, "peers": {}}


@dataclass(frozen=True, slots=True, kw_only=True)
class Features:
    """What the optional features add to the API and its reports. The defaults describe a node without them."""

    tasks: dict[str, Callable[[], Awaitable[None]]] = field(default_factory=dict)
    route_targets: dict[str, object] = field(default_factory=dict)  # see `ControlApi`
    compiled_traffic: Callable[[], BuildCacheTraffic] = _no_traffic
    unsupported_go: Callable[[], list[str]] = list
    share: Callable[[], ShareReport | None] = lambda: None


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiParts:
    """The result of `build_api`."""

    server: HttpServers
    tasks: dict[str, Callable[[], Awaitable[None]]]  # the background work that follows builds, by name
    features: Features


def build_api(
    context: NodeContext,
    core: CoreParts,
    upstream: UpstreamParts,
    sumdb: SumdbParts,
    ingest: IngestParts,
    fetch: FetchParts,
    sharing: SharingParts,
    control: ControlParts,
) -> ApiParts:
    """Build the HTTP servers, which accept no connections until they are run. Raises UserError."""

    async def scrape() -> bytes:
        await trio.to_thread.run_sync(import_module, "prometheus_client")  # The first import is slow.
        await control.commands.count_held()
        return metrics.text()  # a cycle: the metrics include the servers' statistics

    config, probes = context.config, Probes(scrape, lambda: bool(core.swarms.unknown_policies()))
    own_addresses = SelfAddresses(context.config.listen, context.url)
    watcher = BuildWatcher(own_addresses, context.environ, core.foreground, context.limits.projects.directory_timeout)
    tasks: dict[str, Callable[[], Awaitable[None]]] = {"builds": watcher.run}
    if core.keeps_projects:
        tasks["projects of builds"] = partial(record_projects, watcher, control.go_sessions, context.limits.projects)
    module_proxy = _build_module_proxy(context, core, upstream, ingest, fetch)
    sumdb_api = SumdbApi(sumdb.client, fetch.failures, privacy=core.privacy)
    public_modules = PublicModulesApi(
        module_proxy,
        sumdb_api,
        fetch.version_lists,
        context.store,
        sumdb.client,
        ingest.prover,
        fetch.failures,
        upstream.client,
        local_files=fetch.local_files,
        cooldown=fetch.cooldown,
        privacy=core.privacy,
    )
    features = Features()
    features = _with_build_cache(features, context, core, sharing, control, watcher)
    features = _with_workshops(features, context, core, upstream, sumdb, ingest, fetch, public_modules)
    services = NodeServices(
        config=config,
        environ=context.environ,
        url=context.url,
        limits=context.limits.api,
        commands=control.commands,
        file_commands=control.file_commands,
        path_review=ingest.path_review,
        importer=control.importer,
        swarms=core.swarms,
        privacy=core.privacy,
        projects=core.projects,
        sessions=core.sessions,
        go_sessions=control.go_sessions,
        compiled_traffic=features.compiled_traffic,
        dashboard_keys=DashboardKeys(time.monotonic, context.limits.api),
        git_hosts=DashboardGitHosts(config, context.environ, core.projects),
        bulk_fetch=partial(BulkFetch, module_proxy, core.privacy, core.foreground, context.background),
    )
    control_api = ControlApi(services, features.route_targets, probes, context.control_token)
    build_app = _app_builder(context, core, control, module_proxy, sumdb_api, public_modules, control_api)
    access_log = None if config.access_log is None else AccessLog(config.access_log)
    certificate = None if config.tls_cert is None else ServerCertificate(config.tls_cert, config.tls_key)
    # Each listener has its own share of the file descriptors, so that remote clients cannot starve local ones.
    https_files = 0 if certificate is None else ingest.max_open_files * 2 // 3
    docker_files = (ingest.max_open_files - https_files) // 3 if config.docker else 0
    limits = open_files.server_limits(ingest.max_open_files - https_files - docker_files)
    servers = {"http": _build_server(core, upstream, build_app(Listener.HTTP), probes, access_log, limits)}
    https = docker = None
    if certificate is not None:
        limits = open_files.https_server_limits(https_files)
        servers["https"] = _build_server(
            core, upstream, build_app(Listener.HTTPS), probes, access_log, limits, certificate
        )
        https = Https(servers["https"][0], config.tls_listen, certificate)
    if config.docker:
        limits = open_files.server_limits(docker_files)
        servers["docker"] = _build_server(core, upstream, build_app(Listener.DOCKER), None, access_log, limits)
        docker = DockerListener(servers["docker"][0], config, context.port, context.bridge_sockets)
    metrics = Metrics(
        commands=control.commands,
        servers=servers,
        upstream=upstream.client.statistics,
        sumdb=sumdb.client.statistics,
        meshes=core.swarms.meshes,
        unknown_policies=core.swarms.unknown_policies,
        compiled=features.compiled_traffic,
        failures=fetch.failures,
        unstored=lambda: ingest.write_behind.unstored,
        bucket=sharing.bucket_report,
        access_log=access_log,
        certificate=certificate,
    )
    # A service manager keeps new connections waiting for the next node, which is better than serving them.
    announces_drain = config.is_server and not context.has_inherited_sockets and not context.is_temporary
    return ApiParts(
        server=HttpServers(servers["http"][0], https, docker, probes, access_log, announces_drain),
        tasks=tasks | features.tasks,
        features=features,
    )


def _build_module_proxy(
    context: NodeContext, core: CoreParts, upstream: UpstreamParts, ingest: IngestParts, fetch: FetchParts
) -> ModuleProxyApi:
    is_workstation = GoRoutes.to_node(context.config, context.environ).is_workstation
    outage_count = OutageCount(
        upstream.client, core.privacy, context.store.savings, context.background, is_workstation=is_workstation
    )
    core.sessions.on_ended.append(outage_count.finish)
    return ModuleProxyApi(
        context.store,
        fetch.fetcher,
        fetch.version_lists,
        core.unproven_deliveries,
        ingest.write_behind,
        fetch.failures,
        fetch.prefetcher,
        outage_count=outage_count,
        moved_tags=fetch.moved_tags,
        needs_proof=ingest.prover.needs_proof,
        privacy=core.privacy,
        used_files=fetch.used_files,
    )


def _app_builder(
    context: NodeContext,
    core: CoreParts,
    control: ControlParts,
    module_proxy: ModuleProxyApi,
    sumdb_api: SumdbApi,
    public_modules: PublicModulesApi,
    control_api: ControlApi,
) -> Callable[[Listener], App]:
    """Return a function that builds the application of one listener."""
    config, privacy = context.config, core.privacy
    authenticator = Authenticator(
        tokens_path(config.data, config.tokens_file),
        context.store.audit,
        api_token=config.api_token,
        allow_anonymous=config.allow_anonymous,
    )

    own_hosts = [join_host_port(host, context.port) for host in (context.host, config.listen.host)]

    def build(listener: Listener) -> App:
        is_main = listener is Listener.HTTP
        publishing = PublishApi(
            control.publisher,
            context.store,
            core.swarms.teams_sharing,
            data=config.data,
            control_token=context.control_token if is_main else None,
        )
        apis = Apis(
            module_proxy=module_proxy,
            sumdb=sumdb_api,
            control=control_api,
            publishing=publishing,
            public_modules=public_modules,
        )
        return App(
            core.sessions,
            control.go_sessions,
            apis,
            authenticator,
            allowed_hosts((*config.allowed_hosts, *(own_hosts if is_main else [DOCKER_HOST_NAME]))),
            listener=listener,
            needs_credential=not is_main or config.needs_token,
            privacy=privacy,
            foreground=core.foreground,
        )

    return build


def _build_server(
    core: CoreParts,
    upstream: UpstreamParts,
    app: App,
    probes: Probes | None,
    access_log: AccessLog | None,
    limits: ServerLimits,
    certificate: ServerCertificate | None = None,
) -> tuple[Server, ResponseCounts]:
    """Build the server of one listener, which uses HTTPS if there is a `certificate`."""
    counts = ResponseCounts()

    def handle(request: Request) -> Awaitable[Response]:
        if probes is not None and is_probe(request.method, request.path):
            return probes.respond(request.path)
        return app.handle(request)

    def is_from_command(request: Request) -> bool:
        return may_be_go(request) and not is_probe(request.method, request.path)  # Load balancers are written in Go.

    def record(exchange: HttpExchange) -> None:
        counts.record(exchange)
        if access_log is not None:
            access_log.record(exchange, app.describe)

    def log_error(request: Request | None, error: BaseException) -> None:
        log_internal_error("request handler", error, target=request and app.describe(request.path, {})[0])

    def bytes_downloaded() -> int:
        """Return the bytes received from upstream hosts and peers so far."""
        from_peers = sum(mesh.receiver.by_peer.total.bytes for mesh in core.swarms.meshes())
        return from_peers + sum(host.received for host in upstream.client.statistics().hosts)

    server = Server(
        handle,
        limits=limits,
        fast=app.cached_response if access_log is None else access_log.recording(app.cached_response, app.describe),
        # HTTPS needs no check against DNS rebinding: the certificate is not valid for the attacker's host name.
        admit=app.admit if certificate is None else lambda _headers: None,
        is_exempt=is_probe_by_address,
        is_from_command=is_from_command,
        body_limit=app.body_limit,
        on_error=log_error,
        on_exchange=record,
        is_urgent=app.is_urgent if certificate is None else None,
        tls=None if certificate is None else certificate.context,
        downloaded=bytes_downloaded,
    )
    return server, counts


def _with_build_cache(
    features: Features,
    context: NodeContext,
    core: CoreParts,
    sharing: SharingParts,
    control: ControlParts,
    watcher: BuildWatcher,
) -> Features:
    cache = BuildCache(
        context.config.data,
        core.swarms.meshes,
        lambda: core.key.private,  # read on each use, because the key can change
        core.signers,
        core.alarms,
        context.background,
        context.limits.build_cache,
        network=core.network,
    )
    if sharing.mesh_parts is not None:
        sharing.mesh_parts.services.append(cache.serve)
    subscriber = BuildCacheSubscriber(cache, control.go_sessions, core.privacy, context.background)
    features.tasks["build cache"] = partial(subscriber.run, watcher)
    features.tasks["build cache cleanup"] = cache.clean_up
    features.route_targets["compiled"] = subscriber
    return replace(features, compiled_traffic=cache.traffic, unsupported_go=cache.unsupported_go)


def _with_workshops(
    features: Features,
    context: NodeContext,
    core: CoreParts,
    upstream: UpstreamParts,
    sumdb: SumdbParts,
    ingest: IngestParts,
    fetch: FetchParts,
    public_modules: PublicModulesApi,
) -> Features:
    setting, limits = context.config.sumdb, context.limits.share
    if setting is None:  # Guests get only verified modules.
        features.route_targets["share"] = None
        return features

    peers = None
    if fetch.peers is not None:
        peers = GuestPeers(
            fetch.peers,
            fetch.fetcher,
            context.store,
            fetch.cooldown,
            sumdb.client,
            ingest.prover,
            core.privacy,
            limits,
        )

    def new_guests() -> Guests:
        uplink = GuestUplink(upstream.client, setting, core.network, ingest.disk_limiter.room, limits)
        return Guests(
            public_modules, uplink, peers, sumdb.client, fetch.local_files, fetch.block_check, core.privacy, limits
        )

    share = Share(new_guests, sumdb.client, context.background, core.key.node_id, limits, ingest.max_open_files // 2)
    features.route_targets["share"] = share
    return replace(features, share=share.report)
