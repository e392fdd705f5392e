"""Work that no command needs never changes a saved login, and soon stops sending a rejected one."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from pathlib import Path

import pytest

from p2pmods.base.concurrency.request_context import RequestContext, using_context
from p2pmods.base.concurrency.waiting_clients import as_waiting_client
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.sources.upstream.errors import UpstreamFailed
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment
from p2pmods.sources.upstream.vcs.client import VcsLimits, VersionControl
from p2pmods.sources.upstream.vcs.logins import RejectedLogins
from tests.sources.upstream.vcs.failing_hosts import LoginHost, saved_login
from tests.sources.upstream.vcs.metered_host import LIB, MeteredHost

HOST = "github.com"
DAY = 24 * 3600


def test_a_rejected_login_is_sent_at_most_three_times_a_day_and_is_never_given_up(tmp_path):
    sent = []
    for now in range(0, 4 * DAY, 600):
        logins = RejectedLogins(tmp_path, lambda now=now: now)
        if not logins.is_paused(HOST):
            logins.record(HOST)
            sent.append(now)
    assert all(later - earlier >= DAY for earlier, later in zip(sent, sent[3:], strict=False))
    assert sent[1] == 600
    assert sent[-1] >= 3 * DAY
    assert not logins.is_paused("other.example")


def test_a_clock_that_was_set_back_does_not_prolong_a_pause(tmp_path):
    RejectedLogins(tmp_path, lambda: 9 * DAY).record(HOST, 3)
    assert not RejectedLogins(tmp_path, lambda: DAY).is_paused(HOST)


@pytest.mark.parametrize(
    "content",
    [
        "{",
        '{"github.com": ["x"]}',
        '{"github.com": [NaN, Infinity]}',
        '[{"report": {"host": "github.com", "state": "up", "reason": ""}, "at": 1, "load": 1}]',
    ],
)
def test_a_damaged_or_earlier_file_is_replaced(tmp_path, content):
    (tmp_path / "git-hosts.json").write_text(content)
    logins = RejectedLogins(tmp_path)
    assert not logins.is_paused(HOST)
    logins.record(HOST)
    assert logins.is_paused(HOST)


class Node:
    """Runs version control for a user whose saved login `host` rejects. Each call is for a new command."""

    def __init__(self, root, host):
        self.host = host
        host.after_login = 401
        self.environ = MeteredHost(root / "host").machine("ada") | host.route()
        self.calls = saved_login(Path(self.environ["HOME"]), host)
        self.logins = RejectedLogins(root, lambda: 0)
        self.vcs = VersionControl(
            None, root / "vcs", reachability=HostReachability(), limits=VcsLimits(), rejected_logins=self.logins
        )

    def command(self):
        return ClientEnvironment(self.environ, Patterns(HOST), is_one_command=True)

    async def query(self, *, is_awaited=False):
        command = self.command()
        context = RequestContext(client_env=lambda: command)
        with using_context(context), as_waiting_client() if is_awaited else nullcontext(), suppress(UpstreamFailed):
            await self.vcs.versions(LIB)

    async def check_tags(self):
        command = self.command()
        with using_context(RequestContext(client_env=lambda: command)):
            assert await self.vcs.list_tags(LIB) is None


@pytest.fixture
async def node(tmp_path):
    with LoginHost() as host:
        node = Node(tmp_path, host)
        yield node
        await node.vcs.aclose()


@pytest.mark.slow
@pytest.mark.go
@pytest.mark.posix("a shell script as credential helper")
@pytest.mark.parametrize("work", [Node.query, Node.check_tags])
async def test_only_a_command_may_repeat_or_erase_a_rejected_login(node, work):
    for _ in range(3):
        await work(node)
    assert (node.calls.read_text(), len(node.host.logins)) == ("get\n", 1)

    await node.query(is_awaited=True)
    assert "erase" in node.calls.read_text(), "as with `go` alone"
    assert node.logins.is_paused(HOST)

    node.environ = node.environ | {"GIT_CONFIG_KEY_0": f"url.ssh://127.0.0.1{node.calls.parents[1]}/host/.insteadOf"}
    await node.query(is_awaited=True)
    assert not node.logins.is_paused(HOST)
