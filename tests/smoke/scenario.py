"""The steps of the smoke test, and the cleanup that follows them."""

from __future__ import annotations

import shutil
import socket
import threading
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.cli.installer.service.log_file import LOG_FILE
from p2pmods.cli.installer.service.managers import service_manager
from p2pmods.config.settings.sources import default_data
from tests.cli.sandbox import GREET, Sandbox
from tests.smoke.installation import go_settings_file, own_directories, read_go_settings, signs_of_installation
from tests.smoke.users import SmokeFailure, User, make_founder, make_teammate

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from p2pmods.testing.upstream import FakeUpstream

SOURCE: Final = f'package app\n\nimport "{GREET.path}"\n\nconst Name = greet.Name\n'
LOG_LINES: Final = 40


def run_scenario(work: Path, *, require_service: bool) -> str:
    """Run the test for a user without an installation, and return what ran the node. Raises SmokeFailure."""
    sandbox = Sandbox(work)
    project = sandbox.project(GREET)
    (project / "app.go").write_text(SOURCE)
    with go_settings_checked(), ExitStack() as on_failure:
        with serving(sandbox.upstream):
            founder = make_founder(sandbox, project)
            on_failure.callback(clean_up_founder, founder)
            created = founder.p2pmods("team", "create", "smoke", "--private", "git.corp.example", "--yes")
            service = service_manager().installed()
            if require_service and service is None:
                raise SmokeFailure("the node runs in the background, and not under the service manager")
            teammate = make_teammate(sandbox, project)
            on_failure.callback(clean_up, teammate)
            invite = created.rpartition("p2pmods join ")[2].split()[0]
            teammate.p2pmods("join", invite, "--yes")
            founder.go("build", ".")

        print("Upstream is now offline.\n")
        founder.go("clean", "-modcache")
        teammate.go("build", ".")
        founder.go("build", ".")

        uninstall(teammate)
        uninstall(founder)
        if signs := signs_of_installation():
            raise SmokeFailure(f"`p2pmods uninstall` was incomplete: {'; '.join(signs)}")
        on_failure.pop_all()
    return service or "a background process, so no service manager was tested"


@contextmanager
def serving(upstream: FakeUpstream) -> Iterator[None]:
    started = threading.Event()
    finished = threading.Event()

    async def serve() -> None:
        async with upstream.running():
            started.set()
            await trio.to_thread.run_sync(finished.wait)

    thread = threading.Thread(target=trio.run, args=[serve], daemon=True)
    thread.start()
    try:
        if not started.wait(30):
            raise SmokeFailure("the fake upstream did not start")
        yield
    finally:
        finished.set()
        thread.join()


@contextmanager
def go_settings_checked() -> Iterator[None]:
    """Fail if the block leaves other Go settings than it found, and restore the file in any case."""
    before = read_go_settings()
    try:
        yield
        if _lines(read_go_settings()) != _lines(before):
            raise SmokeFailure("`p2pmods uninstall` did not restore Go's settings")
    finally:
        if before is None:
            go_settings_file().resolve().unlink(missing_ok=True)
        elif read_go_settings() != before:
            go_settings_file().write_bytes(before)


def _lines(settings: bytes | None) -> set[bytes]:
    """Return the lines without their order, which `go env -w` changes."""
    return set((settings or b"").splitlines())


def uninstall(user: User) -> None:
    user.p2pmods("uninstall", "--yes")
    host, port = user.env["P2PMODS_LISTEN"].split(":")
    with suppress(ConnectionRefusedError), socket.create_connection((host, int(port))):
        raise SmokeFailure(f"the {user.name}'s port is still open after `p2pmods uninstall`")


def clean_up(user: User) -> None:
    try:
        user.p2pmods("uninstall", "--yes")
    except SmokeFailure:
        with suppress(SmokeFailure):
            user.p2pmods("service", "remove")


def clean_up_founder(founder: User) -> None:
    with suppress(OSError):
        log = (default_data() / LOG_FILE).read_text("utf-8", "replace")
        print("The end of the founder's log:", *log.splitlines()[-LOG_LINES:], sep="\n")
    clean_up(founder)
    for directory in own_directories():
        shutil.rmtree(directory, ignore_errors=True)
    for sign in signs_of_installation():
        print(f"warning: the cleanup was incomplete: {sign}")
