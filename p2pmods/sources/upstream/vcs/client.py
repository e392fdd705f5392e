"""Download modules from version control by running the `go` command, which defines how their files are built."""

from __future__ import annotations

import json
import math
import os
import time
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Final, NoReturn, TypeVar
from weakref import WeakKeyDictionary

import structlog
import trio

from p2pmods.base.concurrency.race import Attempt, race
from p2pmods.base.concurrency.request_context import fail_fast_timeout, is_fail_fast
from p2pmods.base.concurrency.subprocesses import Completed, LimitExceeded, run_bounded
from p2pmods.base.concurrency.waiting_clients import abandon_unless_needed, current_waiters
from p2pmods.base.errors import MalformedData, UserError
from p2pmods.base.system.files import open_for_reading
from p2pmods.go.gocmd.run_go import go_in_goroot
from p2pmods.go.gomod.info import Info, format_info
from p2pmods.go.gomod.module import FileKey, FileKind
from p2pmods.go.gomod.paths import TOOLCHAIN_PATH, check_path
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.go.gomod.version_list import format_list
from p2pmods.sources.upstream.errors import (
    Abandoned,
    InvalidImportPath,
    Unreachable,
    Unresponsive,
    UpstreamFailed,
    UpstreamNotFound,
    UpstreamRefused,
    UpstreamUnavailable,
)
from p2pmods.sources.upstream.limits import ResourceKind
from p2pmods.sources.upstream.net.web_routes import Site, WebRoute, WebRoutes
from p2pmods.sources.upstream.proxy.client_env import (
    ClientEnvironment,
    client_env_for,
    current_client_env,
    vcs_env_for,
)
from p2pmods.sources.upstream.vcs.checkouts import Checkout, Checkouts
from p2pmods.sources.upstream.vcs.clone_check import check_clone, inspect_clones
from p2pmods.sources.upstream.vcs.clones import attach, evict, name_for_commands
from p2pmods.sources.upstream.vcs.discovery import ImportTags
from p2pmods.sources.upstream.vcs.env import (
    client_go_environment,
    go_environment,
    read_git_http_config,
    read_go_settings,
)
from p2pmods.sources.upstream.vcs.errors import (
    SOURCE,
    InternalHostGuard,
    NeedsNewerGo,
    blame_settings,
    classify_error,
)
from p2pmods.sources.upstream.vcs.git_wrapper import (
    Event,
    divert_refs,
    override_for_go,
    read_diverted_tags,
    take_event,
    wrap_git,
)
from p2pmods.sources.upstream.vcs.handover import Handovers, offer_handover
from p2pmods.sources.upstream.vcs.logins import with_read_only_logins
from p2pmods.sources.upstream.vcs.refusals import Refusals, is_login_rejected
from p2pmods.sources.upstream.vcs.routes import InspectionQueue, RouteFinder
from p2pmods.sources.upstream.vcs.stalls import record_process, unless_stalled
from p2pmods.sources.upstream.vcs.toolchains import download_toolchain, find_toolchain, may_switch
from p2pmods.store.trust.evidence import VCS_WITH_LOGIN, Source, SourceKind

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Hashable, Iterator, Mapping

    from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
    from p2pmods.sources.upstream.proxy.host_liveness import HostChecker
    from p2pmods.sources.upstream.sink import Sink
    from p2pmods.sources.upstream.vcs.logins import RejectedLogins

_MAX_OUTPUT: Final = 8 << 20  # bytes; more than the version list of the largest repository
_READ_SIZE: Final = 1 << 20
_NO_GO: Final = "the `go` command is required but was not found"
SLOW_RUN_LOG_DELAY: Final = 30.0  # seconds after which a run of the `go` command is logged as slow
_NO_DIALOGS: Final = {"SSH_ASKPASS_REQUIRE": "never", "GCM_INTERACTIVE": "never"}
_MAX_CLONE_ATTEMPTS: Final = 2  # runs with the lasting clones, before one with a temporary clone

T = TypeVar("T")

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class VcsLimits:
    """The limits for downloads from version control. Times are in seconds."""

    run_timeout: float = 600.0  # for one run of `go`, including a clone, while no client is waiting
    # In the node's own environment. Each client environment has its own limit.
    max_concurrent_runs: int = min(max(os.cpu_count() or 1, 4), 16)
    checkout_idle_timeout: float = 60.0
    max_idle_checkouts: int = 6
    # The silence after which a run ends if its command was interrupted; see `stalls.py`.
    abandon_timeout: float = 0.5
    # The same in the node's own environment. A client with a short timeout may come back for a large repository, and
    # a host sends a sign of life every five seconds while it packs one.
    own_abandon_timeout: float = 6.0


class VersionControl:
    """Downloads module files by running `go` in temporary directories under `temp_dir`, which must not be shared.

    No zip is built for a `.mod` or `.info` request, and consecutive requests for one module path share a checkout.
    `vcs_env_for` decides whether `go` runs in the environment of the requesting client, with the `go` command found
    there. The methods raise UpstreamFailed or InvalidPath.
    """

    def __init__(
        self,
        go: Path | None,
        temp_dir: Path,
        *,
        reachability: HostReachability,
        limits: VcsLimits,
        hosts: InternalHostGuard | None = None,
        vcs_credentials: bool = False,
        environ: Mapping[str, str] | None = None,
        extra_env: Mapping[str, str] | None = None,
        settings: Callable[[Mapping[str, str]], Mapping[str, str]] = read_go_settings,
        host_checker: HostChecker | None = None,
        node_url: Callable[[], str] = lambda: "",
        clones: Path | None = None,
        max_clone_bytes: Callable[[], float] = lambda: math.inf,
        rejected_logins: RejectedLogins | None = None,
    ) -> None:
        """`go` is the node's own `go` command, or None if there is none.

        `vcs_credentials` lets the runs in the node's own environment use the user's credentials. `settings` reads
        Go's settings from an environment. It is called in a thread, once per environment. `host_checker` detects an
        unresponsive host, which Git would wait a long time for. `node_url` returns the URL of the node's module
        proxy, which serves toolchains. `clones` is the directory for the lasting clones, and `max_clone_bytes`,
        which may block, returns how large it may be now. `rejected_logins` pauses the runs that no command needs.
        """
        self._go = go
        self._import_tags = ImportTags(limits.checkout_idle_timeout)
        self._clones = clones
        self._max_clone_bytes = max_clone_bytes
        self._clones_fit_in = math.inf  # the limit at the last eviction, or infinity if they may have grown since
        self._reachability = reachability
        self._limits = limits
        self._environ = os.environ if environ is None else environ
        self._host_guard = hosts or InternalHostGuard(environ=self._environ)
        self._may_use_credentials = vcs_credentials
        self._extra_env = extra_env
        self._read_go_settings = settings
        self._node_url = node_url
        self._host_checker = host_checker
        self._web_routes = WebRoutes(self._environ) if host_checker is None else host_checker.web_routes
        self._refusals: WeakKeyDictionary[ClientEnvironment, Refusals] = WeakKeyDictionary()
        self._rejected_logins = rejected_logins
        self._handovers = Handovers()
        self._inspections = InspectionQueue(reachability)
        self._settings: Mapping[str, str] | None = None
        self._settings_lock = trio.Lock()
        self._git_http: tuple[tuple[str, str], ...] = ()
        self._limiter = trio.CapacityLimiter(self._limits.max_concurrent_runs)
        self._checkouts = Checkouts(
            temp_dir, idle_timeout=self._limits.checkout_idle_timeout, max_idle=self._limits.max_idle_checkouts
        )
        self.runs = 0  # how many times the `go` command has been run; read only by tests and simulations
        self._run_started_at: dict[Checkout, float] = {}  # for the runs in progress

    async def fetch_file(self, key: FileKey, sink: Sink) -> Source:
        """Download one file of a module version into an empty sink, and return its source."""
        path = key.module.path
        command = ["mod", "download"] if key.kind is FileKind.ZIP else ["list", "-m"]
        arguments = [*command, "-json", str(key.module)]

        async def download(checkout: Checkout, client_env: ClientEnvironment | None) -> tuple[BinaryIO, Source]:
            file = checkout.downloads / key.url_path
            if not file.is_file():
                try:
                    await self._run(checkout, client_env, arguments)
                except NeedsNewerGo as error:
                    with ExitStack() as stack:
                        newer = await self._newer_go(error, client_env, stack)
                        await self._run(checkout, client_env, arguments, newer)
            name = VCS_WITH_LOGIN if self._may_be_private_without_pattern(path, client_env) else SOURCE
            source = Source(SourceKind.VCS, name, time.time(), is_unconfirmed=checkout.is_unconfirmed)
            return _open_download(file, ResourceKind[key.kind.name]), source

        opened, source = await self._in_checkout(path, key, download, close=lambda result: result[0].close())
        with opened:
            while data := await trio.to_thread.run_sync(opened.read, _READ_SIZE):
                sink.write(data)
        return source

    async def versions(self, path: str) -> bytes:
        """Return the body of `@v/list`, including retracted versions."""
        output: dict[str, Any] = {}
        if vcs_env_for(path) is not None or self._host_guard.is_exempt(path):
            output = await self._go_list(path, "-versions", "-retracted", path)
        if not output.get("Versions"):
            # This fetches a commit, but it tells a package from a module, and names the repository for the guard.
            output = await self._go_list(path, "-versions", "-retracted", f"{path}@latest")
        versions = output.get("Versions") or []
        if not isinstance(versions, list) or not all(isinstance(version, str) for version in versions):
            raise UpstreamUnavailable(SOURCE, "unexpected output from `go`: invalid Versions field")
        return format_list(versions)

    async def query(self, path: str, query: str) -> bytes:
        """Return the `.info` for `latest`, a branch, a tag or a commit hash."""
        output = await self._go_list(path, f"{path}@{query}")
        version, time, origin = output.get("Version"), output.get("Time"), output.get("Origin")
        try:
            return format_info(Info(str(version or ""), time, origin))
        except (MalformedData, TypeError) as error:
            raise UpstreamUnavailable(SOURCE, f"unexpected output from `go`: {error}") from error

    async def latest(self, path: str, *, for_go: bool) -> bytes:
        """Return the body of `@latest`.

        The `go` command requests it only if no listed version will do, and alone it would then take the head of the
        default branch. Other clients expect the newest release.
        """
        if for_go:
            with suppress(UpstreamNotFound):  # Only Git has this name.
                return await self.query(path, "HEAD")
        return await self.query(path, "latest")

    async def list_tags(self, path: str) -> dict[str, str] | None:
        """Return the commit of each tag in the repository of module `path`, or None if the host does not list them.

        The result is empty without the Git script. This downloads no commit, waits for no other request's checkout,
        and opens no circuit breaker of the host. Raises Unreachable if the host does not respond.
        """
        client_env = client_env_for(path)
        if client_env is None and not self._host_guard.is_exempt(path):
            return None
        if client_env is not None and _is_known_silent(path, client_env):
            return None
        if self._refusals_of(client_env).includes_host_of(path) or await self._is_login_paused(path, client_env):
            return None
        if client_env is None or not client_env.is_one_command:  # Its files may be older than this list.
            self._checkouts.retire(path, 0 if client_env is None else client_env.number)
        async with self._checkouts.use_once(path) as checkout:
            if client_env is None:
                checkout.web_route = (await self._routes_to(_site_of(path)))[0]
            with suppress(OSError):
                divert_refs(checkout.directory)
                arguments = ["list", "-m", "-versions", "-retracted", path]
                if (await self._run_with_clones(checkout, client_env, arguments, None)).status == 0:
                    return await trio.to_thread.run_sync(read_diverted_tags, checkout.directory)
        return None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Remove expired checkouts and excess clones until canceled, and then remove all checkouts."""
        try:
            async with self._handovers.running():
                task_status.started()
                while True:
                    await self._checkouts.wait_for_expiry()
                    await self._checkouts.expire()
                    self._log_long_runs()
                    await self._evict_clones()
        finally:
            await self.aclose()

    async def _evict_clones(self) -> None:
        if self._clones is None or not self._clones.is_dir():
            return
        max_bytes = await trio.to_thread.run_sync(self._max_clone_bytes)
        if max_bytes < self._clones_fit_in:
            self._clones_fit_in = max_bytes
            await trio.to_thread.run_sync(evict, self._clones, max_bytes)

    def _log_long_runs(self) -> None:
        """Log each slow run once, because clients may be waiting. A host may need minutes to pack a repository."""
        for checkout, started in self._run_started_at.items():
            if trio.current_time() - started >= SLOW_RUN_LOG_DELAY:
                self._run_started_at[checkout] = math.inf
                log.info("version control download is slow", module=checkout.path)

    async def aclose(self) -> None:
        """Remove all checkouts. This is needed only if `run` is not used."""
        await self._checkouts.aclose()

    async def _in_checkout(
        self,
        path: str,
        request: Hashable,
        work: Callable[[Checkout, ClientEnvironment | None], Awaitable[T]],
        close: Callable[[T], object] = lambda _: None,
    ) -> T:
        """Call `work` with the checkout for module `path`. See `Handovers.run` for `request` and `close`."""
        check_path(path)
        client_env = vcs_env_for(path)
        started = trio.current_time()
        if client_env is None:
            if self._go is None:
                raise UpstreamUnavailable(SOURCE, _NO_GO)
            self._check_reachable(self._reachability_for(path, None), path)
            with _left_to_command():
                await self._run_checked(path, partial(self._host_guard.check, path))
        elif _is_known_silent(path, client_env) or client_env.reachability.begin_attempt(path, now=started):
            raise Unresponsive(SOURCE, f"the repository of {path} does not respond")
        owner = 0 if client_env is None else client_env.number

        async def locked_work() -> T:
            async with self._checkouts.use(path, owner) as checkout:
                return await work(checkout, client_env)

        timeout = self._limits.own_abandon_timeout if client_env is None else self._limits.abandon_timeout
        watched_work = partial(unless_stalled, locked_work, close, timeout)
        try:
            if client_env is None or not client_env.is_one_command:  # Another command must not get old refs.
                return await watched_work()
            return await self._handovers.run((path, owner), request, watched_work, close)
        except Unresponsive:
            # Finding the route takes a run of `go`, which the command's other requests for this path can skip.
            if client_env is not None and is_fail_fast():
                client_env.reachability.mark_unresponsive(path, started=started, waited=fail_fast_timeout())
            raise

    async def _go_list(self, path: str, *arguments: str) -> dict[str, Any]:
        async def run(checkout: Checkout, client_env: ClientEnvironment | None) -> Completed:
            try:
                return await self._run(checkout, client_env, ["list", "-m", "-json", *arguments])
            except UpstreamRefused as error:
                error.is_skippable = error.is_skippable or await self._is_skipped_by_go(checkout, client_env)
                raise

        return _parse_json((await self._in_checkout(path, arguments, run)).stdout)

    async def _is_skipped_by_go(self, checkout: Checkout, client_env: ClientEnvironment | None) -> bool:
        """Return whether `go` treats a repository that has refused Git as one that does not exist.

        It does on hosts that hide private repositories behind a 404, such as GitHub. The only sign is that it then
        lists the versions of a replaced module without an error (`replacementRepo.Versions` in modload).
        """
        if checkout.is_tainted:
            return False
        checkout.is_tainted = True  # No other run may find the go.mod file.
        with suppress(UpstreamFailed, OSError):
            (checkout.work_dir / "go.mod").write_text(f"module probe\ngo 1.16\nreplace {checkout.path} => ./none\n")
            arguments = ["list", "-m", "-versions", "-retracted", checkout.path]
            async with self._limiter if client_env is None else client_env.limiter:
                await self._spare_rejected_login(checkout.path, client_env)
                return (await self._run_process(checkout, client_env, arguments, None)).status == 0
        return False

    async def _run(
        self,
        checkout: Checkout,
        client_env: ClientEnvironment | None,
        arguments: list[str],
        go: Path | None = None,
    ) -> Completed:
        host, reachability = _authority_for(checkout.path), self._reachability_for(checkout.path, client_env)
        async with self._limiter if client_env is None else client_env.limiter:
            await self._spare_rejected_login(checkout.path, client_env)
            started = trio.current_time()
            self._check_reachable(reachability, checkout.path)
            self.runs += 1
            self._run_started_at[checkout] = started
            try:
                start = partial(self._run_with_clones, checkout, client_env, arguments, go)
                if client_env is None:
                    result = await self._run_on_any_route(checkout, start)
                else:
                    result = await start()
                    await self._check_result(result, checkout, client_env)
            except UpstreamFailed as failure:
                if isinstance(failure, Unresponsive):
                    pass  # already recorded by the code that raised it
                elif isinstance(failure, Unreachable):
                    reachability.failed(host, started=started, now=trio.current_time())
                elif not isinstance(failure, (UpstreamUnavailable, InvalidImportPath)):  # The host has said no.
                    reachability.succeeded(host, now=trio.current_time())
                raise
            finally:
                self._run_started_at.pop(checkout, None)
            # The route may just have become that of background work.
            self._reachability_for(checkout.path, client_env).succeeded(host, now=trio.current_time())
        return result

    async def _run_on_any_route(self, checkout: Checkout, start: Callable[[], Awaitable[Completed]]) -> Completed:
        """Run `go` in the node's own environment on one web route after another, until it reaches the host."""
        site = _site_of(checkout.path)

        async def run(route: WebRoute) -> Completed:
            checkout.web_route = route
            result = await self._run_checked(checkout.path, start)
            await self._check_result(result, checkout, None)
            self._web_routes.record_success(site, route)
            return result

        routes = await self._routes_to(site)
        for route in routes[:-1]:
            try:
                return await run(route)
            except UpstreamUnavailable as error:
                if checkout.is_tainted or isinstance(error, (Unresponsive, NeedsNewerGo)):
                    raise
        return await run(routes[-1])

    async def _routes_to(self, site: Site) -> list[WebRoute]:
        if self._host_checker is None:
            return self._web_routes.candidates(site)
        return await self._host_checker.routes_for_program(site)

    def _reachability_for(self, path: str, client_env: ClientEnvironment | None) -> HostReachability:
        if client_env is not None:
            return client_env.reachability
        if self._host_checker is None:
            return self._reachability
        return self._host_checker.reachability_for(_site_of(path))

    def _own_environ(self, checkout: Checkout) -> Mapping[str, str]:
        """Return the node's own environment, on the web route of the run in `checkout`."""
        route = checkout.web_route or self._web_routes.candidates(_site_of(checkout.path))[0]
        return route.applied_to(self._environ)

    def _check_reachable(self, reachability: HostReachability, path: str) -> None:
        """Raise Unresponsive if the circuit breaker for the host of module `path` is open."""
        if delay := reachability.begin_attempt(_authority_for(path), now=trio.current_time()):
            raise Unresponsive(SOURCE, f"{path.partition('/')[0]} is unreachable (next attempt in {delay:.0f} s)")

    async def _run_checked(self, path: str, work: Callable[[], Awaitable[T]]) -> T:
        """Run `work`, and raise Unresponsive if the host of module `path` does not respond.

        The check is skipped if the user's Git configuration is in effect, because it may route the connection
        elsewhere.
        """
        has_custom_route = self._may_use_credentials or any(
            key.lower().endswith("proxy") for key, _ in self._git_http
        )
        if self._host_checker is None or has_custom_route:
            return await work()
        return await self._host_checker.run_external(path.partition("/")[0], work)

    def _clones_for(self, client_env: ClientEnvironment | None, settings: Mapping[str, str]) -> Path | None:
        """Return the lasting clones of an environment, or None if it has none."""
        if self._clones is None:
            return None
        with suppress(OSError):
            self._clones.mkdir(mode=0o700)
        if client_env is not None:
            return self._clones / name_for_commands(settings.get("GOMODCACHE", ""))
        return self._clones / ("credentials" if self._may_use_credentials else "anonymous")

    async def _run_with_clones(
        self, checkout: Checkout, client_env: ClientEnvironment | None, arguments: list[str], go: Path | None
    ) -> Completed:
        """Run `go` with the lasting clones, and again if they were damaged or removed, finally without them."""
        clones = self._clones_for(client_env, await self._read_settings(client_env))
        environ = self._environ if client_env is None else client_env.environ
        for _ in range(_MAX_CLONE_ATTEMPTS):
            if clones is None or (marker := await trio.to_thread.run_sync(attach, checkout.clones, clones)) is None:
                break
            result = None
            try:
                result = await self._run_process(checkout, client_env, arguments, go)
            finally:
                is_intact = marker.remove()
                self._clones_fit_in = math.inf
                with trio.CancelScope(shield=True):
                    is_intact &= await trio.to_thread.run_sync(inspect_clones, clones, checkout, result, environ)
                    if not is_intact:
                        await trio.to_thread.run_sync(checkout.clear)
            if take_event(checkout.directory, Event.UNCONFIRMED) and result.status == 0:
                checkout.is_unconfirmed = True
                checkout.is_tainted = True  # The host may answer the next request.
            if is_intact:
                return result
        return await self._run_process(checkout, client_env, arguments, go)

    async def _run_process(
        self, checkout: Checkout, client_env: ClientEnvironment | None, arguments: list[str], go: Path | None
    ) -> Completed:
        settings = await self._read_settings(client_env)
        go = go or self._default_go(settings)
        if go is None:
            raise UpstreamUnavailable(SOURCE, _NO_GO)
        env = self._environment(checkout, client_env, settings)
        if not (is_needed := _is_needed_by_command()):
            env = with_read_only_logins(env)
        is_one_command = client_env is not None and client_env.is_one_command
        is_check = current_waiters() is None
        if is_check and not is_one_command:
            env |= _NO_DIALOGS
        routes = RouteFinder(checkout.path.partition("/")[0], env, is_insecure=_is_insecure(checkout.path, settings))
        wrapped = self._with_git_wrapper(env, checkout, client_env)
        has_script = wrapped != env
        if arguments[0] == "list":
            arguments = ["list", "-v", *arguments[1:]]  # prints the `go-import` tag

        def on_start(pid: int) -> None:
            routes.on_start(pid)
            record_process(pid)

        async def start(login: Mapping[str, str], discovery: Mapping[str, str]) -> Completed:
            return await run_bounded(
                [go, *arguments],
                cwd=checkout.work_dir,
                env=override_for_go(wrapped, {**login, **discovery}),
                timeout=self._limits.run_timeout,
                max_output=_MAX_OUTPUT,
                allow_daemons=client_env is not None,  # such as git-credential-cache--daemon
                stop_gently=True,
                on_start=on_start,
            )

        async def run_once(login: Mapping[str, str]) -> Completed:
            # `go` needs the real network to judge a refusal in `_is_skipped_by_go`.
            may_repeat = has_script and not checkout.is_tainted
            result = await self._import_tags.run(
                checkout.path, client_env, partial(start, login), may_repeat=may_repeat
            )
            if result.status == 0 and not has_script:
                await check_clone(checkout, result.stdout, env)
            return result

        refusals = self._refusals_of(client_env)
        was_refused = refusals.includes_host_of(checkout.path)
        try:
            result = await self._run_watched(partial(refusals.run, checkout, run_once), routes, checkout)
        except OSError as error:
            raise UpstreamUnavailable(SOURCE, f"cannot start {go}: {error.strerror}") from error
        is_unconfirmed = (checkout.directory / Event.UNCONFIRMED).exists()
        is_refused = refusals.includes_host_of(checkout.path)
        if is_refused or is_login_rejected(result):
            # `go` alone would offer a rejected SSH key in every command, but would erase a password.
            is_like_go = is_needed or (is_check and is_one_command and not is_refused)
            if not (is_like_go or was_refused):
                await self._record_rejection(checkout.path, client_env)
        elif result.status == 0 and not is_unconfirmed and (logins := self._logins_for(checkout.path, client_env)):
            await trio.to_thread.run_sync(logins.forget, _site_of(checkout.path).host)
        return result

    def _logins_for(self, path: str, client_env: ClientEnvironment | None) -> RejectedLogins | None:
        """Return the record of rejections if a run for module `path` is likely to log in."""
        may_log_in = self._may_use_credentials if client_env is None else client_env.applies_to(path)
        return self._rejected_logins if may_log_in else None

    async def _is_login_paused(self, path: str, client_env: ClientEnvironment | None) -> bool:
        logins = self._logins_for(path, client_env)
        return logins is not None and await trio.to_thread.run_sync(logins.is_paused, _site_of(path).host)

    async def _record_rejection(self, path: str, client_env: ClientEnvironment | None) -> None:
        if (logins := self._logins_for(path, client_env)) is not None:
            await trio.to_thread.run_sync(logins.record, _site_of(path).host)

    async def _spare_rejected_login(self, path: str, client_env: ClientEnvironment | None) -> None:
        """Raise Abandoned for a run that no command needs if the host has recently rejected such a run."""
        if _is_needed_by_command() or not await self._is_login_paused(path, client_env):
            return
        if abandon_unless_needed():
            raise Abandoned(SOURCE, "not requested, because the login was rejected")

    def _refusals_of(self, client_env: ClientEnvironment | None) -> Refusals:
        """Return the refusals of the client's command if it is known, or else those of one run."""
        if client_env is None or not client_env.is_one_command:
            return Refusals()
        return self._refusals.setdefault(client_env, Refusals())

    async def _run_watched(
        self, run: Callable[[], Awaitable[Completed]], routes: RouteFinder, checkout: Checkout
    ) -> Completed:
        """Call `run`, and taint the checkout if it is stopped. Raises UpstreamFailed and OSError."""
        try:
            if self._host_checker is None or not is_fail_fast():
                return await run()
            watch = partial(self._watch, routes, self._host_checker, checkout)
            return await race([Attempt(run, 0), Attempt(watch)])
        except LimitExceeded as error:
            checkout.is_tainted = True
            raise Unreachable(SOURCE, f"the `go` command was killed: {error}") from error
        except BaseException:
            checkout.is_tainted = True
            raise

    async def _watch(self, routes: RouteFinder, checker: HostChecker, checkout: Checkout) -> NoReturn:
        """Raise Unresponsive if a run's host is silent, unless the run can be kept for a more patient attempt."""
        try:
            await routes.fail_if_unresponsive(checker, self._inspections, is_outage=self._reachability.has_outage)
        except Unresponsive as error:
            if not offer_handover(error, is_blocking=checkout.users > 1):
                raise
        await trio.sleep_forever()

    def _environment(
        self, checkout: Checkout, client_env: ClientEnvironment | None, settings: Mapping[str, str]
    ) -> dict[str, str]:
        if client_env is not None:
            return client_go_environment(checkout.directory, client_env.environ)
        return go_environment(
            checkout.directory,
            self._own_environ(checkout),
            settings=settings,
            git_http=self._git_http,
            is_insecure=_is_insecure(checkout.path, settings),
            credentials=self._may_use_credentials,
            extra=self._extra_env,
        )

    def _with_git_wrapper(
        self, env: dict[str, str], checkout: Checkout, client_env: ClientEnvironment | None
    ) -> dict[str, str]:
        memo = self._checkouts.memo(checkout, client_env)
        is_private = client_env is not None and client_env.applies_to(checkout.path)
        with suppress(OSError):
            return env | wrap_git(checkout.directory, env, memo=memo, follows_host=not is_private)
        return env

    def _default_go(self, settings: Mapping[str, str]) -> Path | None:
        """Return the `go` command in GOROOT, or else the node's own, or None.

        The one on PATH may be a version manager's shim that fails in a checkout.
        """
        return go_in_goroot(settings.get("GOROOT", "")) or self._go

    async def _newer_go(self, error: NeedsNewerGo, client_env: ClientEnvironment | None, stack: ExitStack) -> Path:
        """Return a `go` command that avoids `error`, and exists until `stack` is closed. Raises UpstreamFailed.

        For a client other than a local `go` command, the toolchain goes into a checkout that all modules share.
        """
        settings = await self._read_settings(client_env)
        module_cache = settings.get("GOMODCACHE", "")
        if (found := find_toolchain(module_cache, error.needed)) is not None:
            return found
        go = self._default_go(settings)
        if go is None or not may_switch(settings) or not self._node_url():
            raise error
        async with self._checkouts.use(TOOLCHAIN_PATH) as checkout:
            stack.enter_context(self._checkouts.keep(checkout))
            env = self._environment(checkout, client_env, settings)
            if client_env is not None and client_env.is_go and module_cache:
                env["GOMODCACHE"] = module_cache
            return find_toolchain(env["GOMODCACHE"], error.needed) or await download_toolchain(
                go, error.needed, directory=checkout.work_dir, environ=env, settings=settings, proxy=self._node_url()
            )

    async def _read_settings(self, client_env: ClientEnvironment | None) -> Mapping[str, str]:
        """Return Go's settings in `client_env`, or in the node's own environment if it is None."""
        async with self._settings_lock if client_env is None else client_env.go_settings_lock:
            return await self._read_settings_locked(client_env)

    async def _read_settings_locked(self, client_env: ClientEnvironment | None) -> Mapping[str, str]:
        cached = self._settings if client_env is None else client_env.go_settings
        if cached is not None and Path(cached.get("GOROOT", "")).is_dir():  # An upgrade of Go may have removed it.
            return cached
        try:
            if client_env is not None:
                client_env.go_settings = await trio.to_thread.run_sync(self._read_go_settings, client_env.environ)
                return client_env.go_settings
            settings = await trio.to_thread.run_sync(self._read_go_settings, self._environ)
            self._git_http = await trio.to_thread.run_sync(read_git_http_config, self._environ)
        except UserError as error:
            raise UpstreamUnavailable(SOURCE, str(error)) from error
        self._settings = settings
        return settings

    async def _check_result(
        self, result: Completed, checkout: Checkout, client_env: ClientEnvironment | None
    ) -> None:
        if result.status != 0:
            raise await self._explain_failure(result, checkout, client_env)
        origin = _parse_json(result.stdout).get("Origin")
        if client_env is None and isinstance(origin, dict) and isinstance(origin.get("URL"), str):
            try:
                with _left_to_command():
                    await self._host_guard.check_url(origin["URL"], checkout.path)
            except UpstreamFailed:
                checkout.is_tainted = True  # the next request would find the refused content there
                raise

    def _may_be_private_without_pattern(self, path: str, client_env: ClientEnvironment | None) -> bool:
        if client_env is None:
            return self._may_use_credentials and not self._host_guard.is_exempt(path)
        return not client_env.applies_to(path)

    async def _explain_failure(
        self, result: Completed, checkout: Checkout, client_env: ClientEnvironment | None
    ) -> UpstreamFailed:
        output = _parse_json(result.stdout) if result.stdout.strip() else {}
        error = output.get("Error")
        text = error if isinstance(error, str) else result.stderr.decode("utf-8", "replace")
        may_log_in = self._may_use_credentials if client_env is None else client_env.applies_to(checkout.path)
        private = (await self._read_settings(client_env)).get("GOPRIVATE", "")
        advice = "" if may_log_in else self._host_guard.login_advice(checkout.path, private)
        environ = self._own_environ(checkout) if client_env is None else client_env.environ
        failure = classify_error(text, str(checkout.directory), advice, environ)
        if client_env is not None and may_log_in and self._host_checker is not None:
            is_healthy = partial(self._host_checker.is_healthy, environ=client_env.environ)
            return await blame_settings(failure, checkout.path, is_healthy)
        return failure


@contextmanager
def _left_to_command() -> Iterator[None]:
    """Turn a refusal of the host guard into "not found" for a command that would then try `direct` itself."""
    try:
        yield
    except UpstreamRefused as error:
        if (client_env := current_client_env()) is not None and client_env.runs_vcs_itself:
            raise UpstreamNotFound(SOURCE, error.reason) from error
        raise


def _is_needed_by_command() -> bool:
    """Return whether a command cannot do without the host, unlike for a guess or the check of a copy."""
    waiters = current_waiters()
    return waiters is not None and waiters.is_needed()


def _is_known_silent(path: str, client_env: ClientEnvironment) -> bool:
    """Return whether to try other sources first. The host may only be slow, so a request without any still waits."""
    return is_fail_fast() and path.partition("/")[0] in client_env.silent_hosts


def _open_download(file: Path, kind: ResourceKind) -> BinaryIO:
    if not file.is_file():
        raise UpstreamUnavailable(SOURCE, f"the `go` command produced no {file.suffix} file")
    if file.stat().st_size > kind.max_size:
        raise UpstreamRefused(SOURCE, f"the {file.suffix} file produced by `go` is too large")
    return open_for_reading(file)


def _is_insecure(path: str, settings: Mapping[str, str]) -> bool:
    return Patterns(settings.get("GOINSECURE", "")).matches(path)


def _site_of(path: str) -> Site:
    return Site(path.partition("/")[0])


def _authority_for(path: str) -> str:
    """Return the `host:port` at which the `go` command looks for module `path`."""
    return f"{path.partition('/')[0]}:443"


def _parse_json(output: bytes) -> dict[str, Any]:
    try:
        parsed = json.loads(output)
    except (ValueError, RecursionError) as error:
        raise UpstreamUnavailable(SOURCE, "unexpected output from `go`: not JSON") from error
    if not isinstance(parsed, dict):
        raise UpstreamUnavailable(SOURCE, "unexpected output from `go`: not a JSON object")
    return parsed
