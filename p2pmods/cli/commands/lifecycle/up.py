"""`p2pmods up`: run a node in this process until it is stopped."""

from __future__ import annotations

import contextlib
import errno
import gc
import os
import sys
import threading
import time
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final, cast

import structlog
import trio

from p2pmods.base.concurrency.supervision import error_boundary, supervised
from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.errors import StoreInUse, UserError, leaf_exceptions, printable
from p2pmods.base.httpd.certificate import format_time
from p2pmods.base.httpd.listening import CannotListen
from p2pmods.base.logs import configure_logs, may_rewrite_lines
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.files import rename, unlink
from p2pmods.base.system.memory import GarbageCollector
from p2pmods.base.system.onefile import standalone_binary
from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.client.node_lease import EXIT_BUSY, PARALLEL_PREFIX, READY_PREFIX
from p2pmods.cli.client.port_holder import describe_listener
from p2pmods.cli.client.settings_and_store import load_settings
from p2pmods.cli.commands.lifecycle.installation_watch import (
    InstallationWatch,
    check_settings_if_trial,
    installed_files,
)
from p2pmods.cli.commands.lifecycle.parallel_node import run_parallel_node
from p2pmods.cli.commands.lifecycle.standstill import stand_still_during_deletion
from p2pmods.cli.commands.teams.team_plan import is_set_up_or_in_team
from p2pmods.cli.fast_imports import fast_imports
from p2pmods.cli.installer.listen_port import Caller, ensure_free_port, follow_service_node, has_default_address
from p2pmods.cli.installer.service.activation import can_be_held, held_address
from p2pmods.cli.installer.service.heartbeat import BEAT_INTERVAL
from p2pmods.cli.report.live_status import show_live_status
from p2pmods.cli.report.mesh import mesh_off_reason, swarm_text
from p2pmods.cli.signals import cancel_on_signal, was_signaled
from p2pmods.cli.terminal.output import echo, hint_lines, labeled, module_count, plural, sections, size
from p2pmods.cli.terminal.streams import detach_stdin, discard_stderr
from p2pmods.config.settings.docker import docker_build_hint
from p2pmods.config.settings.load import may_serve_remote
from p2pmods.config.settings.settings import LOG_VARIABLE
from p2pmods.config.state.data_directory import NODE_COPY, NODE_FILE
from p2pmods.config.state.setup_record import read_setup_record
from p2pmods.config.values.values import Address
from p2pmods.mesh.discovery.interfaces import InterfaceKind
from p2pmods.node.mesh_loader import load_runner
from p2pmods.node.mesh_parts import mesh_problem
from p2pmods.node.parallel_records import connect_trees
from p2pmods.node.run import run_node
from p2pmods.store.datadir.node_leases import is_leased
from p2pmods.version import installed_version

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable, Mapping, Sequence
    from pathlib import Path

    from p2pmods.base.reports.mesh import MeshReport
    from p2pmods.base.reports.status import CacheReport, StatusReport
    from p2pmods.cli.commands.lifecycle.removal_watch import RemovalWatch
    from p2pmods.config import Config
    from p2pmods.node.handle import Node

log = structlog.get_logger()

MAX_NAMED: Final = 4  # Maximum number of configured peers to print.
SCAN_TIMEOUT: Final = 0.5  # Seconds to wait for the module cache scan before printing the introduction.
LEASE_POLL_INTERVAL: Final = 0.5  # Seconds between checks for leases, once the parent command has exited.
LOCK_TIMEOUT: Final = 3.0  # Seconds that a service's node waits for a command to release the data directory.
LOCK_RETRY_DELAY: Final = 0.1  # seconds
EXIT_RESTART: Final = 75  # EX_TEMPFAIL. Service managers restart a node only if its exit status is not 0.


def up(
    flags: Mapping[str, object],
    *,
    with_parent: bool,
    may_be_parallel: bool = False,
    is_service: bool = False,
    inherited: Sequence[socket.socket] = (),
    on_ready: Callable[[Address], object] = lambda _listen: None,
    beat: Callable[[], object] = lambda: None,
) -> int:
    """Run a node until SIGTERM or Ctrl-C, and return 0. After an upgrade, the service's node returns EXIT_RESTART.

    The node also stops once the program and its data directory are deleted.
    With `with_parent`, it instead stops once the command that started it has exited and no other is using it. If
    it `may_be_parallel` and the data directory is in use, it runs in a snapshot of that directory.
    `inherited` are the sockets from socket activation. Once the node serves, `on_ready` gets its `listen` address.
    The event loop calls `beat` every few seconds.
    """
    check_settings_if_trial()
    # The service's own socket unit has no specific address outside loopback, except on Docker's bridge.
    bridge_sockets = [sock for sock in inherited if is_service and not can_be_held(Address(*sock.getsockname()[:2]))]
    inherited = [sock for sock in inherited if sock not in bridge_sockets]
    if not inherited:
        ensure_free_port(flags, Caller.SERVICE if is_service else Caller.FOREGROUND)
    config = _settings_for_sockets(flags, inherited) if inherited else load_settings(flags)
    if is_service:
        follow_service_node(config, [listener.getsockname()[1] for listener in inherited])
    # The standalone binary reads modules from its own file, which an upgrade may replace before a team is joined.
    if mesh_problem(config) is None or (config.mesh and standalone_binary() is not None):
        with fast_imports():
            load_runner()
    configure_logs(verbose=os.environ.get(LOG_VARIABLE) == "debug")
    sys.setswitchinterval(SWITCH_INTERVAL)
    gc.set_threshold(GC_THRESHOLD)
    installation = InstallationWatch(installed_files() if is_service else [], config.data)
    removal = None if with_parent else _watch_removal(config, is_service=is_service)
    deadline = time.monotonic() + (LOCK_TIMEOUT if is_service or inherited else 0)

    def serve(settings: Config, original: Path | None = None) -> None:
        main = partial(_main, original=original, beat=beat, with_parent=with_parent, is_service=is_service)
        trio.run(main, settings, inherited, bridge_sockets, on_ready, installation, removal)

    run = partial(serve, config)
    while True:
        try:
            run()
        except BaseExceptionGroup as group:
            is_busy = group.subgroup(StoreInUse) is not None
            if is_busy and may_be_parallel:
                may_be_parallel = False
                run = partial(run_parallel_node, config, serve, is_hurried=was_signaled)
            # Commands such as `status` lock the data directory briefly while no node is running.
            elif is_busy and time.monotonic() < deadline and find_node(config.data) is None:
                time.sleep(LOCK_RETRY_DELAY)
            else:
                raise _user_error(config, group, with_parent=with_parent) from group
        else:
            if removal is not None:
                removal.clean_up()
            return EXIT_RESTART if installation.is_replaced and not was_signaled() else 0


def _watch_removal(config: Config, *, is_service: bool) -> RemovalWatch:
    with fast_imports():  # Imported late, so that the node of a single command starts quickly.
        from p2pmods.cli.commands.lifecycle.removal_watch import RemovalWatch, program_files

    return RemovalWatch(program_files(), config, is_service=is_service)


def _settings_for_sockets(flags: Mapping[str, object], inherited: Sequence[socket.socket]) -> Config:
    """Return the settings of a node that serves these sockets. Raises UserError if the settings forbid that."""
    addresses = [Address(*listener.getsockname()[:2]) for listener in inherited]
    config = load_settings({**flags, "listen": str(addresses[0])} if has_default_address(flags) else flags)
    # The node decides from its settings, not from its sockets, whether clients need a token.
    for address in addresses:
        if not address.is_loopback and not (config.needs_token and may_serve_remote(config)):
            raise UserError(
                f"cannot serve {address}, on which the service manager listens: not a loopback address\n"
                f"hint: run `{suggest('team setup')}` to apply the listen setting, or set listen to that address "
                "and allow_remote with a token"
            )
    others = [str(address) for address in addresses if address.port != config.listen.port]
    return replace(config, allowed_hosts=(*config.allowed_hosts, *others))


class DataDirectoryBusy(UserError):
    """Another node is using the data directory. The command that started this node will retry."""

    exit_code = EXIT_BUSY


def _user_error(config: Config, group: BaseExceptionGroup, *, with_parent: bool) -> BaseException:
    """Return the error in `group` that the user can act on, or else `group` itself."""
    for error in leaf_exceptions(group):
        if isinstance(error, CannotListen):
            return UserError(_cannot_listen(config, error))
        if isinstance(error, StoreInUse) and with_parent:
            return DataDirectoryBusy(str(error))
    return group


# Seconds. With Python's default of 5 ms, threads that hash zips would delay responses.
SWITCH_INTERVAL: Final = 0.0005
# New objects between two collections. With Python's default of 700, they take 5% of a cold download's event loop.
# A higher threshold lets a burst of requests fill more pages with garbage, and Python keeps those pages.
GC_THRESHOLD: Final = 4000
GC_POLL_INTERVAL: Final = 5.0  # Seconds between checks of whether a full collection is due.


async def _main(
    config: Config,
    inherited: Sequence[socket.socket],
    bridge_sockets: Sequence[socket.socket],
    on_ready: Callable[[Address], object],
    installation: InstallationWatch,
    removal: RemovalWatch | None,
    *,
    original: Path | None,
    beat: Callable[[], object],
    with_parent: bool,
    is_service: bool,
) -> None:
    # A system task is canceled last, so it also runs while the node finishes its downloads.
    trio.lowlevel.spawn_system_task(supervised, "heartbeat", _keep_beating, beat)
    node: Node | None = None

    def abort_requests() -> None:
        if node is not None:
            node.server.abort()

    async with cancel_on_signal(abort_requests), trio.open_nursery() as nursery:
        run = partial(run_node, config, inherited=inherited, bridge_sockets=bridge_sockets)
        node = cast("Node", await nursery.start(partial(run, is_temporary=with_parent, original=original)))
        on_ready(config.listen)
        nursery.start_soon(supervised, "garbage collection", _collect_garbage, node)
        if removal is not None:
            nursery.start_soon(supervised, "removal", _stop_after_removal, removal, nursery.cancel_scope)
            nursery.start_soon(supervised, "standstill", stand_still_during_deletion, config.data, beat)
        if with_parent:
            nursery.start_soon(supervised, "parent process watcher", _stop_with_parent, node, nursery.cancel_scope)
        elif is_service:
            log.info("node started", version=installed_version(), pid=os.getpid(), data=str(config.data))
            nursery.start_soon(supervised, "upgrades", _stop_after_upgrade, node, installation, nursery.cancel_scope)
            if node.server.https_url is not None:
                log.info("serving HTTPS", url=node.server.https_url)
        else:
            await _wait_for_scan(node)
            await node.commands.count_held()
            for line in introduction(node):
                echo(line)
        if original is not None:
            echo(f"{PARALLEL_PREFIX.decode()}{config.data.name}")
        echo(f"{READY_PREFIX.decode()}{node.url}")
        sys.stdout.flush()
        if with_parent:
            discard_stderr()  # The parent command has read all that it needs.
        elif may_rewrite_lines():
            nursery.start_soon(supervised, "status line", show_live_status, node)


async def _keep_beating(beat: Callable[[], object]) -> None:
    while True:
        beat()
        await trio.sleep_until(next_tick(BEAT_INTERVAL))


async def _stop_after_upgrade(node: Node, installation: InstallationWatch, scope: trio.CancelScope) -> None:
    await installation.wait(lambda: node.can_restart)
    log.info("restarting the node, because its installation has changed")
    scope.cancel()


async def _stop_after_removal(removal: RemovalWatch, scope: trio.CancelScope) -> None:
    await removal.wait()
    log.warning("stopping the node, because p2pmods and its data directory were deleted")
    scope.cancel()


async def _collect_garbage(node: Node) -> None:
    collector = GarbageCollector()
    while True:
        await trio.sleep_until(next_tick(GC_POLL_INTERVAL))
        await node.prover.wait_burst_end()  # During a burst, the new objects are still in use.
        collector.collect_if_due()


async def _wait_for_scan(node: Node) -> None:
    """Wait for the scan of Go's module cache, but only briefly, since the node is already serving."""
    with trio.move_on_after(SCAN_TIMEOUT):
        while not node.commands.is_scanned():  # noqa: ASYNC110 - there is no event to wait for
            await trio.sleep(0.01)


async def _stop_with_parent(node: Node, scope: trio.CancelScope) -> None:
    """Stop the node once standard input is closed and no other command is using it."""
    ended = trio.Event()
    token = trio.lowlevel.current_trio_token()
    pipe = detach_stdin()

    def watch() -> None:
        with contextlib.suppress(OSError, ValueError):
            while os.read(pipe, 4096):
                pass
        with contextlib.suppress(trio.RunFinishedError):
            token.run_sync_soon(ended.set)

    threading.Thread(target=watch, name="parent", daemon=True).start()
    await ended.wait()
    await _wait_unused(node.config)
    if node.store.original is not None:
        with error_boundary("preparing the checksum records for the merge"):
            await connect_trees(node.sumdb, node.store.original)
    scope.cancel()


async def _wait_unused(config: Config) -> None:
    """Wait until no command holds a lease on the node (see `client/node_lease.py`), and remove node.json.

    To avoid a race, this hides node.json and then checks the leases again. A new command either finds no node and
    starts its own, or has its lease seen here, in which case the node keeps running.
    """
    node_file = config.data / NODE_FILE
    hidden = node_file.with_suffix(".leaving")
    while True:
        # Poll, because there is no event to wait for.
        while await trio.to_thread.run_sync(is_leased, config.data):  # noqa: ASYNC110
            await trio.sleep(LEASE_POLL_INTERVAL)
        with contextlib.suppress(OSError):
            unlink(config.data / NODE_COPY)
        with contextlib.suppress(OSError):
            rename(node_file, hidden)
        if not await trio.to_thread.run_sync(is_leased, config.data):
            with contextlib.suppress(OSError):
                unlink(hidden)
            return
        with contextlib.suppress(OSError):
            rename(hidden, node_file)


def introduction(node: Node) -> list[str]:
    """Return the lines printed at startup: what the node found, what it shares and what to run next."""
    config = node.config
    status = node.commands.status()
    held = status["held"]
    mesh = status["mesh"]
    groups = {
        "Modules": [
            ("Data directory", str(config.data)),
            ("Cache", f"{plural(module_count(held), 'module')}, {size(held['bytes'])}{_limit_text(held)}"),
            ("Go's module cache", _module_cache(config, held)),
            ("Upstream", _upstream(config)),
            ("Checksum database", config.sumdb.name if config.sumdb else "disabled (modules cannot be verified)"),
            ("Private patterns", printable(str(config.private)) or "none"),
        ],
        **_https_section(node),
        "Peers": _mesh_rows(node, status),
        "Next steps": _next_steps(config, has_mesh=mesh["state"] != "off"),
    }
    advice = hint_lines(*mesh_off_reason(mesh).hints)
    advice += (docker_build_hint(config) or "").splitlines()
    return ["p2pmods is running. Press Ctrl-C to stop it.", *sections(groups), "", *advice]


def _https_section(node: Node) -> dict[str, list[tuple[str, str]]]:
    https = node.server.https
    url = node.server.https_url
    if https is None or url is None:
        return {}
    expires_at = https.certificate.expires_at()
    expiry = f"{'expires' if expires_at > time.time() else 'EXPIRED'} {format_time(expires_at)}"
    is_everywhere = https.address.host in ("", "0.0.0.0", "::")  # noqa: S104  # a comparison, not a bind address
    anonymous = ", except for verified public modules" if node.config.allow_anonymous else ""
    rows = [
        ("Address", f"{url} (and on all other interfaces)" if is_everywhere else url),
        ("Certificate", f"{node.config.tls_cert} ({expiry})"),
        ("Clients", f"need a token{anonymous}; create one with `{suggest('token create NAME')}`"),
    ]
    return {"HTTPS": rows}


def _module_cache(config: Config, held: CacheReport) -> str:
    """Return the path of Go's module cache and how much is served from it."""
    if config.module_cache is None:
        return "not used"
    if not config.module_cache.is_dir():
        return f"{config.module_cache} (empty)"
    cached = held["module_cache"]
    if cached is None:
        return f"{config.module_cache} (scanning)"
    if not module_count(cached):
        return str(config.module_cache)
    noun = "more module" if module_count(held) else "module"
    return f"{config.module_cache} ({plural(module_count(cached), noun)}, {size(cached['bytes'])})"


def _mesh_rows(node: Node, status: StatusReport) -> list[tuple[str, str]]:
    config = node.config
    mesh = status["mesh"]
    if mesh["state"] == "off":
        return [("Peer sharing", f"off: {mesh_off_reason(mesh).text}")]
    names = [swarm["name"] for swarm in status["swarms"]]
    uploads = ["public modules that the checksum database has verified"]
    if any(swarm.get("team") for swarm in status["swarms"]):
        uploads.append(
            "teammates also get the team's private modules, and any cached module whose hash is in their go.sum"
        )
    name = f"{status['name']} (visible to teammates and on the LAN; change it with --name)"
    return [
        *labeled("Swarm" if len(names) == 1 else "Swarms", map(swarm_text, names)),
        *([("Node name", name)] if status["name"] else []),
        ("Peer address", f"{status['peer']} (TCP and UDP)"),
        ("Discovery", _discovery(config, has_mdns=mesh["mdns"])),
        *labeled("Uploads", uploads),
        ("Requests", "peers can see which modules you request, except those matching a private pattern"),
        *_seed_rows(node, mesh),
    ]


def _discovery(config: Config, *, has_mdns: bool) -> str:
    mdns = "mDNS on the LAN" if has_mdns else "mDNS is off"
    if not config.peers:
        return mdns
    more = ", …" if len(config.peers) > MAX_NAMED else ""
    return f"{mdns}; configured peers: {', '.join(map(str, config.peers[:MAX_NAMED]))}{more}"


def _seed_rows(node: Node, mesh: MeshReport) -> list[tuple[str, str]]:
    if mesh["seed"] is None or node.mesh is None:
        return []
    advice = "" if InterfaceKind.WIRED in node.mesh.local_addresses.kinds else " (a wired connection is recommended)"
    return [("Seed", f"copies the modules that peers download{advice}")]


def _limit_text(held: CacheReport) -> str:
    return "" if held["limit"] is None else f" (limit {size(held['limit'])})"


def _next_steps(config: Config, *, has_mesh: bool) -> list[tuple[str, str]]:
    is_set_up = read_setup_record(config.data) is not None
    setup = "team setup" if is_set_up_or_in_team(config.data) else "on"
    steps = [
        ("Try a build", "run -- go build ./..."),
        ("Turn p2pmods off", "off") if is_set_up else ("Use for all builds", setup),
        ("Open the dashboard", "open"),
    ]
    if has_mesh:
        steps += [("List peers", "peers"), ("Pause uploads", "pause")]
    return [(label, f"`{suggest(command)}`") for label, command in steps]


def _upstream(config: Config) -> str:
    unused = "; not used in offline mode" if config.offline else ""
    return f"{printable(config.texts['upstream'])} (source: {config.origins['upstream']}{unused})"


def _cannot_listen(config: Config, error: CannotListen) -> str:
    """Return the error message. For a port that is in use, add which program has it and what to do."""
    if error.errno != errno.EADDRINUSE:
        return str(error)
    if (held := held_address(config.data)) is not None and held.port == config.listen.port:
        return (
            f"cannot listen on {error.address}: the port belongs to the p2pmods service\n"
            f"hint: start the service's node with `{suggest('start')}`, or run `{suggest('off')}` first"
        )
    holder = describe_listener(config.listen.host, config.listen.port)
    return (
        f"cannot listen on {error.address}: the port is in use by {holder}\n"
        "hint: stop that program, or use a free port with `--listen 127.0.0.1:0`"
    )
