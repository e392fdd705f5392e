"""A project file whose read blocks does not delay requests."""

from __future__ import annotations

import threading

import pytest
import trio

from p2pmods.builds.projects.limits import SessionLimits
from p2pmods.builds.sessions import go_sessions
from p2pmods.go.gocmd.arguments import GoCommand
from p2pmods.go.gocmd.project import GoFiles
from tests.go_commands import WRONG_GO_SUM, commands, on_linux, project, request_as_process
from tests.polling import wait_until
from tests.world import WIDGET

pytestmark = [
    pytest.mark.slow,
    on_linux,
    pytest.mark.limits(
        sessions=SessionLimits(identify_timeout=600, max_project_threads=2, session_poll_interval=0.01)
    ),
]


@pytest.mark.parametrize(
    ("owner", "name"), [(go_sessions, "read_sums"), (GoCommand, "find_files"), (GoFiles, "read")]
)
@pytest.mark.first_variant
async def test_a_blocked_project_takes_one_thread_and_delays_no_request(world, monkeypatch, owner, name):
    released, blocked, original = threading.Event(), [], getattr(owner, name)

    def read(*arguments):
        if "Documents" in str(getattr(arguments[0], "directory", arguments[0])):
            blocked.append(arguments)
            released.wait(120)
        return original(*arguments)

    monkeypatch.setattr(owner, name, read)
    monkeypatch.setattr("p2pmods.node.api.module_proxy.ModuleProxyApi.is_final", lambda _self, _route: False)
    documents, other = (
        project(world, [world.publish()], "Documents"),
        project(world, [WIDGET], "other", go_sum=WRONG_GO_SUM),
    )
    async with world.node() as node:
        try:
            with trio.fail_after(60):
                for _ in range(3):
                    assert await request_as_process(node, documents) == 200
                    await wait_until(lambda: blocked)
                assert len(blocked) == 1
                assert len(await commands(node)) == 3, "The commands still get their sessions."
                assert await request_as_process(node, other) == 403, "The go.sum of another project is still read."
        finally:
            released.set()
        (documents / "go.sum").write_text(WRONG_GO_SUM)

        async def is_rejected():
            return await request_as_process(node, documents) == 403

        await wait_until(is_rejected, timeout=60)
