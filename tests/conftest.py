"""Fixtures and hooks for all tests."""

from __future__ import annotations

import gc
import os
import re
import secrets
import shutil
import signal
import sys
import time
from itertools import islice
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

import hypothesis
import pytest
import structlog
import trustme

from p2pmods.base import suggested_commands
from p2pmods.base.concurrency import supervision
from p2pmods.base.util.bounded_dict import BoundedDict
from p2pmods.cli.fast_imports import fast_imports
from p2pmods.go.gocmd.run_go import find_go
from p2pmods.mesh.discovery import mdns as mdns_module
from p2pmods.mesh.discovery import network_watch
from p2pmods.mesh.team import document_sync
from p2pmods.mesh.transfer import streaming_gate
from p2pmods.node.mesh_loader import load_runner
from p2pmods.proxy.fetch.prefetch import Prefetcher
from p2pmods.sources.upstream.net import tls
from p2pmods.sources.upstream.proxy.client import ProxyClient
from p2pmods.sources.upstream.proxy.client_env import client_env_for
from p2pmods.sources.upstream.vcs.client import VersionControl
from tests.clocks import IdleClock
from tests.homes import create_home, delete_gopath, use_home
from tests.leaks import LeakWatch
from tests.loop_io import watch_event_loops
from tests.polling import TIMEOUT
from tests.variants import redundant_variants
from tests.world import World, limits_of, open_world

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Generator, Iterator

TESTS: Final = Path(__file__).parent
QUICK: Final = ("config", "go", "protocol", "test_architecture.py", "test_docs.py")
SLOW_MARK: Final = re.compile(rb"mark\.slow\b|with_git")
SLOW_FILE: Final = re.compile(rb"^pytestmark = (\[\s*)?pytest\.mark\.slow\b", re.MULTILINE)
# These set limits without the `limits` marker.
SHORT_TIMEOUTS: Final = ("base/httpd/", "sources/sumdb_client/", "sources/upstream/")


def _rewrite_support_assertions() -> None:
    """Make a failed assertion in a support module show its values, as one in a test does."""
    paths = (path for path in TESTS.rglob("*.py") if not path.name.startswith(("test_", "conftest", "__")))
    names = {".".join(path.relative_to(TESTS.parent).with_suffix("").parts) for path in paths}
    pytest.register_assert_rewrite(*names - sys.modules.keys())


_rewrite_support_assertions()


@pytest.fixture
async def world(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[World]:
    """A fake upstream and a factory for real nodes. The upstream is on loopback, but nodes treat it as an internet
    host.
    """
    async with open_world(tmp_path, **limits_of(request)) as opened:
        monkeypatch.setattr(streaming_gate, "is_internet_address", lambda server, _here: server in opened.internet)

        async def is_inside(_client: ProxyClient, _base: str) -> bool:
            return "127.0.0.1" not in opened.internet

        monkeypatch.setattr(ProxyClient, "is_internal", is_inside)
        yield opened


@pytest.fixture
def no_prefetch(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable prefetching, so that nodes download only what a client requests."""
    monkeypatch.setattr(Prefetcher, "_resume", lambda _self, _plan: None)


@pytest.fixture
def mdns_tag(monkeypatch: pytest.MonkeyPatch) -> str:
    """A new swarm's tag. It gets its own service type too, so that other tests cannot use up its rate limits."""
    monkeypatch.setattr(mdns_module, "SERVICE", f"_t{secrets.token_hex(6)}._tcp.local.")
    return secrets.token_hex(8)


@pytest.fixture
def no_contact_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    """Remove the minimum time that a node waits for contact with its team."""
    monkeypatch.setattr(document_sync, "MIN_CONTACT_WAIT", 0.0)


@pytest.fixture
def wait_for_slow_members(monkeypatch: pytest.MonkeyPatch) -> None:
    """A member saves the document and opens sockets before it responds, which takes seconds on a busy machine."""
    monkeypatch.setattr(document_sync, "ROSTER_TIMEOUT", TIMEOUT)


@pytest.fixture
def reload_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make nodes see a change of config.toml at their next request."""
    monkeypatch.setattr("p2pmods.base.system.file_watch.CHECK_INTERVAL", 0.0)


@pytest.fixture(autouse=True)
def _isolate_logging(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Disable logger caching. A cached logger would keep an earlier test's configuration and bypass
    `capture_logs`.
    """
    configure = structlog.configure
    monkeypatch.setattr(
        structlog, "configure", lambda **settings: configure(**settings | {"cache_logger_on_first_use": False})
    )
    yield
    structlog.reset_defaults()


@pytest.fixture(autouse=True)
def _use_idle_clock(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run the tests that shorten timeouts on an `IdleClock`, except those of the mesh or with a mock clock."""
    path = request.path.relative_to(TESTS).as_posix()
    is_mesh = path.startswith("mesh/") and not path.startswith("mesh/team/")
    if path.startswith(SHORT_TIMEOUTS) or (not is_mesh and request.node.get_closest_marker("limits")):
        monkeypatch.setattr("trio._core._run.SystemClock", IdleClock)  # pytest-trio has no default for the clock


@pytest.fixture(autouse=True)
def _follow_go_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    """Check Go's env file more often, because a test sends its next request sooner than a new `go` process could."""
    monkeypatch.setattr("p2pmods.go.gocmd.settings.CHECK_INTERVAL", 0.0005)


@pytest.fixture(autouse=True)
def _avoid_midnight() -> None:
    """Start no test in the last minute of a day in UTC, because a node counts ages in whole days."""
    if (remaining := -time.time() % 86400) < 60:
        time.sleep(remaining)


@pytest.fixture(autouse=True)
def _unset_ci(monkeypatch: pytest.MonkeyPatch) -> None:
    """Unset `CI`, which would stop the nodes in a test from discovering each other."""
    monkeypatch.delenv("CI", raising=False)


@pytest.fixture(autouse=True)
def _unset_web_proxy(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Unset the developer's web proxy, through which `doctor` would send a request."""
    if not request.node.get_closest_marker("live"):
        for name in ("HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"):
            monkeypatch.delenv(name, raising=False)


@pytest.fixture(scope="session")
def _substitute_home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return create_home(tmp_path_factory.mktemp("substitute-home"))


@pytest.fixture(autouse=True)
def _isolate_module_cache(request: pytest.FixtureRequest, _substitute_home: Path) -> Iterator[None]:
    """Replace the developer's module cache with an empty one. Live tests keep the settings that reach their proxy."""
    with pytest.MonkeyPatch.context() as patch:
        if request.node.get_closest_marker("live"):
            patch.setenv("GOMODCACHE", str(_substitute_home / "go/pkg/mod"))
        else:
            use_home(_substitute_home, patch)
        yield
    delete_gopath(_substitute_home)


@pytest.fixture
def monkeypatch(_isolate_module_cache: None) -> Iterator[pytest.MonkeyPatch]:
    """Like pytest's fixture, but applied on top of the substitute home, which `undo` therefore leaves in place."""
    with pytest.MonkeyPatch.context() as patch:
        yield patch


@pytest.fixture(autouse=True)
def _isolate_s3(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep S3 clients away from the developer's account, and from the metadata address that they use without keys."""
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:9")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "unused")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "unused-secret")


@pytest.fixture(scope="session")
def _unused_authority(tmp_path_factory: pytest.TempPathFactory) -> Path:
    file = tmp_path_factory.mktemp("roots") / "unused.pem"
    trustme.CA().cert_pem.write_to_path(file)
    return file


@pytest.fixture(autouse=True)
def _hide_system_roots(
    request: pytest.FixtureRequest, _unused_authority: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Replace the system's root certificates, which only the live tests need, and each new client is slow to load."""
    if not request.node.get_closest_marker("live"):
        monkeypatch.setattr(tls, "_SYSTEM_FILES", (str(_unused_authority),))
        monkeypatch.setattr(tls, "_SYSTEM_DIRECTORIES", ())
        for name, path in {"SSL_CERT_FILE": _unused_authority, "SSL_CERT_DIR": _unused_authority.parent}.items():
            if name in os.environ:
                monkeypatch.setenv(name, str(path))


@pytest.fixture(autouse=True)
def _hide_network_changes(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Hide changes of this machine's interfaces, at which a node would drop its connections and forget outages.

    Containers cause such changes, and so do the lab's tests in another worker.
    """
    if not request.path.is_relative_to(TESTS / "mesh" / "discovery"):
        monkeypatch.setattr(network_watch, "ifaddr", SimpleNamespace(get_adapters=list))


@pytest.fixture(autouse=True)
def _check_tags_locally(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the check for moved tags reach only a test's own `GitHost`. Any other host counts as unreachable."""
    list_tags = VersionControl.list_tags

    async def list_local_tags(vcs: VersionControl, path: str) -> dict[str, str] | None:
        client_env = client_env_for(path)
        is_redirected = client_env is not None and client_env.environ.get("GIT_CONFIG_VALUE_0") == "https://"
        needs_discovery = not path.startswith("github.com/")
        return await list_tags(vcs, path) if is_redirected and not needs_discovery else None

    monkeypatch.setattr(VersionControl, "list_tags", list_local_tags)


@pytest.fixture(autouse=True)
def _reset_hints() -> None:
    """Reset the node that hints refer to. A command that an earlier test ran in this process may have selected
    one.
    """
    suggested_commands.set_node_selector("", "")


@pytest.fixture(autouse=True)
def _fail_on_internal_errors(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """Fail the test if a node logs an internal error, unless the test uses the `internal_errors` fixture.

    Nodes survive internal errors, so a test would not notice one otherwise.
    """
    found: list[str] = []
    log = supervision.log

    class Recorder:
        def error(self, event: str, **fields: Any) -> None:
            found.append(f"{event}: {fields['reason']} ({fields['at']})")
            log.error(event, **fields)

    monkeypatch.setattr(supervision, "log", Recorder())
    monkeypatch.setattr(supervision, "_logged_locations", BoundedDict(100))
    yield found
    if "internal_errors" not in request.fixturenames:
        assert found == []


@pytest.fixture
def internal_errors(_fail_on_internal_errors: list[str]) -> list[str]:
    """The internal errors that p2pmods has logged in this process. Using this fixture allows them."""
    return _fail_on_internal_errors


@pytest.fixture(autouse=True)
def leaks(monkeypatch: pytest.MonkeyPatch) -> Iterator[LeakWatch]:
    """Fail the test if a node sends a private module path to a recipient that must not see it."""
    watch = LeakWatch(monkeypatch)
    yield watch
    watch.assert_none()


@pytest.fixture(autouse=True)
def loop_io(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """Fail the test if a running node reads or writes a state file on its event loop."""
    found = watch_event_loops(monkeypatch)
    yield found
    assert not found, "use a worker thread for these files:\n" + "\n".join(found)


@pytest.fixture(autouse=True)
def _seed_scheduler(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Seed the order in which trio runs ready tasks, so that a failure on a virtual clock can be repeated.

    A test gets the same seed if it runs alone, and another one with `--shuffle`.
    """
    seed = request.config.getoption("shuffle")
    monkeypatch.setattr("trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING", True)
    monkeypatch.setattr("trio._core._run._r", Random(f"{seed} {request.node.nodeid}"))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--shuffle", type=int, metavar="SEED", help="Shuffle the tests and trio's scheduling with this seed."
    )
    parser.addoption(
        "--require-namespaces", action="store_true", help="Fail the namespace tests and simulations that would skip."
    )


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("require_namespaces"):
        config.pluginmanager.import_plugin("tests.required_namespaces")


def pytest_report_header(config: pytest.Config) -> list[str]:
    seed = config.getoption("shuffle")
    return [] if seed is None else [f"random order: --shuffle={seed}"]


def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Use one worker more than there are processors, because many tests wait for sockets and subprocesses."""
    return (os.cpu_count() or 1) + 1


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import a file whose tests would all be left out. Every worker would spend seconds on those."""
    if not collection_path.match("test_*.py"):
        return None
    selection = config.option.markexpr
    if selection.startswith("not slow and") and SLOW_FILE.search(collection_path.read_bytes()):
        return True
    if selection.startswith("slow and") and not SLOW_MARK.search(collection_path.read_bytes()):
        return True
    return None


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
    """Add the markers that follow from others, and order the tests that are then selected."""
    for file in {item.path for item in items if item.get_closest_marker("slow")}:
        assert SLOW_MARK.search(file.read_bytes()), f"extend SLOW_MARK, or the gate skips the slow tests of {file}"
    for item in items:
        folder = item.path.relative_to(TESTS).parts[0]
        if folder in QUICK and not any(map(item.get_closest_marker, ("go", "slow"))):
            item.add_marker(pytest.mark.quick)
        for mark in item.iter_markers("posix" if os.name == "nt" else "windows"):
            item.add_marker(pytest.mark.skip(reason=f"{mark.name} only: {mark.args[0]}"))
    for item in redundant_variants(items):
        item.add_marker(pytest.mark.long)
    yield
    if (seed := config.getoption("shuffle")) is not None:
        items.sort(key=lambda item: _shuffled_position(item, seed))
    else:
        items[:] = _spread_waiting_tests(items, getattr(config, "workerinput", {}).get("workercount", 1))


def _spread_waiting_tests(items: list[pytest.Item], workers: int) -> list[pytest.Item]:
    """Let each worker begin with a part of the tests that wait. xdist gives each one an equal slice of the list."""
    waiting = [item for item in items if item.get_closest_marker("waits")]
    others = (item for item in items if item not in waiting)
    ordered: list[pytest.Item] = []
    for worker in range(workers):
        size = (len(items) - len(ordered)) // (workers - worker)
        first = waiting[worker::workers]
        ordered += first
        ordered += islice(others, max(size - len(first), 0))
    return ordered


def _shuffled_position(item: pytest.Item, seed: int) -> tuple[float, float]:
    """Return a sort key that is the same in every worker. A file's tests stay together, to share its fixtures."""
    file = item.nodeid.partition("::")[0]
    return Random(f"{seed} {file}").random(), Random(f"{seed} {item.nodeid}").random()


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Collect the tests as a node imports its modules. The garbage collector would scan them over and over."""
    with fast_imports():
        load_runner()  # Otherwise the first test with a mesh would pause for it.
        return (yield)


def _ensure_go_on_path() -> None:
    """Add the `go` command from the test extra to PATH, unless PATH already has one."""
    go = find_go(os.environ)
    if go is not None and shutil.which("go") is None:
        os.environ["PATH"] = os.pathsep.join([os.environ.get("PATH", os.defpath), str(go.parent)])


# Property tests are seeded. `--hypothesis-profile explore` draws new examples on each run.
hypothesis.settings.register_profile("explore", derandomize=False, deadline=None)
hypothesis.settings.register_profile("default", derandomize=True, deadline=None, database=None)
hypothesis.settings.load_profile("default")
_ensure_go_on_path()
gc.set_threshold(10_000)  # The simulations create millions of short-lived objects.
# A shell starts background jobs with SIGINT ignored. The programs that tests interrupt would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)
