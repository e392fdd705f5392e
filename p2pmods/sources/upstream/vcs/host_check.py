"""Find out quickly whether the Git hosts of some modules are down, by trying one module on each.

A check is anonymous unless it is for `p2pmods run`, which must also notice a host that fails only after the login.
Nobody has asked for that login, so it is read-only, and leaves out the SSH keys that need a touch. It may take long,
as when a password manager waits for approval. So a host is silent only if it ignores an anonymous request, unless
its route allows none:

| Git reaches the host through      | It is silent if                                                        |
| OpenSSH with a jump host or proxy | its greeting is overdue, and no login to a jump host is in progress    |
| another program                   | the request runs out of time, because nothing shows what it waits for  |
"""

from __future__ import annotations

import math
import re
import tempfile
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.race import Attempt, race
from p2pmods.base.concurrency.subprocesses import LimitExceeded, run_bounded
from p2pmods.base.errors import describe_error
from p2pmods.go.gocmd.run_go import find_real_go
from p2pmods.sources.upstream.errors import AccessDenied, UpstreamNotFound
from p2pmods.sources.upstream.vcs.anonymous import AnonymousClient, HostState
from p2pmods.sources.upstream.vcs.env import MAX_GIT_CONFIG
from p2pmods.sources.upstream.vcs.errors import classify_error, is_outage, is_proxy_refusal
from p2pmods.sources.upstream.vcs.logins import with_read_only_logins
from p2pmods.sources.upstream.vcs.probe import list_tags

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Mapping

    from p2pmods.sources.upstream.errors import UpstreamFailed
    from p2pmods.sources.upstream.vcs.logins import RejectedLogins

MAX_HOSTS: Final = 8
LOGIN_HEAD_START: Final = 1.0  # seconds within which a healthy host needs no anonymous request as well
LOGIN_TIMEOUT_FACTOR: Final = 3  # A request with a login may take this many times as long as an anonymous one.
GREETING_TIMEOUT_FACTOR: Final = 2  # the same for an SSH server's greeting, which may follow a login to a jump host
# Every release since OpenSSH 7.5 accepts these. The newer name of the last one is PubkeyAcceptedAlgorithms.
_UNATTENDED_OPTIONS: Final = "-o BatchMode=yes -o ControlMaster=no -o 'PubkeyAcceptedKeyTypes=-*sk-*'"
_SLOW_LOGIN: Final = HostState("unknown", "the login takes too long")
PASSWORD_HELD_BACK: Final = HostState("unknown", "it has recently rejected the login", login="password")
_SSH_TRACE_LINE: Final = re.compile(
    r"^(debug[0-9]: |OpenSSH_|Authenticated to |Transferred: |Bytes per |Killed by signal ).*\n", re.MULTILINE
)


def check_hosts(
    paths: Iterable[str], environ: Mapping[str, str], timeout: float, logins: RejectedLogins | None = None
) -> dict[str, HostState]:
    """Return the state of the first hosts in the module `paths`, for a `go` command that has `environ`. Blocks.

    The hosts are tried at the same time, and one that ignores an anonymous request for `timeout` seconds is down.
    With `logins`, the check also logs in where those allow it. Pass only paths that `go` would send to their hosts.
    """
    tried: dict[str, str] = {}
    for path in paths:
        if len(tried) < MAX_HOSTS:
            tried.setdefault(path.partition("/")[0], path)
    if not tried:
        return {}
    states = dict.fromkeys(tried, HostState("unknown", "the `go` command was not found"))
    if (go := find_real_go(environ)) is None:
        return states

    async def check(host: str) -> None:
        may_log_in = logins is not None and not logins.is_paused(host)
        try:
            with tempfile.TemporaryDirectory(prefix="p2pmods-hosts-", ignore_cleanup_errors=True) as scratch:
                client = AnonymousClient(go, environ, Path(scratch), timeout, logs_in_to_proxy=may_log_in)
                one = _HostCheck(tried[host], client, go, Path(scratch), timeout)
                if logins is None:
                    states[host] = await one.anonymously()
                else:
                    states[host] = await (one.with_login(logins) if may_log_in else one.during_pause(logins))
        except (OSError, LimitExceeded) as error:
            states[host] = HostState("unknown", describe_error(error))

    async def check_all() -> None:
        async with trio.open_nursery() as nursery:
            for host in tried:
                nursery.start_soon(check, host)

    trio.run(check_all)
    return states


@dataclass(slots=True)
class _HostCheck:
    """The check of the host of module `path`. The methods raise OSError and LimitExceeded."""

    path: str
    client: AnonymousClient
    go: Path
    scratch: Path
    timeout: float
    logins_sent: int = 1

    async def anonymously(self) -> HostState:
        found = await self.client.find_repository(self.path)
        return found if isinstance(found, HostState) else await _try_each(found, self.client.request)

    async def during_pause(self, logins: RejectedLogins) -> HostState:
        """SSH sends no password here, and its keys are usually rejected only because the agent is locked."""
        found = await self.anonymously()
        if found.state == "down":
            return found
        if found.login == "openssh" and not logins.is_paused(self._host, can_lock_account=False):
            found = await self.with_login(logins)
            if found.state == "up":
                logins.forget(self._host)
        return PASSWORD_HELD_BACK if found.login == "password" else found

    async def with_login(self, logins: RejectedLogins) -> HostState:
        found = await self._race_login_and_silence()
        if found.state == "rejected":
            logins.record(self._host, self.logins_sent)
        return found

    @property
    def _host(self) -> str:
        return self.path.partition("/")[0]

    async def _race_login_and_silence(self) -> HostState:
        found = await self.client.find_repository(self.path)
        if isinstance(found, HostState) and found.state in ("down", "rejected"):
            return found
        urls = [] if isinstance(found, HostState) else found
        anonymous = _SLOW_LOGIN

        async def wait_for_silence() -> HostState:
            nonlocal anonymous
            anonymous = await _try_each(urls, self.client.request) if urls else _SLOW_LOGIN
            if not (anonymous.is_silent and anonymous.state == "down"):
                await trio.sleep_forever()
            return anonymous

        log_in = partial(_try_each, urls, self._log_in_with_git) if urls else self._log_in_with_go
        with trio.move_on_after(self.timeout * LOGIN_TIMEOUT_FACTOR):
            return await race([Attempt(log_in, LOGIN_HEAD_START), Attempt(wait_for_silence)])
        if anonymous.login == "other program":
            return HostState("down", "timed out", is_silent=True)
        return replace(anonymous, state="down") if anonymous.is_silent or anonymous.state == "down" else _SLOW_LOGIN

    async def _log_in_with_git(self, url: str) -> HostState:
        """Send the login once. `go` would send it up to five times."""
        watch = f"-v -o ConnectTimeout={math.ceil(self.timeout * GREETING_TIMEOUT_FACTOR)}"
        env = with_read_only_logins(await self._unattended(self.client.git_environment(url), watch))
        done = await run_bounded(
            ["git", "ls-remote", "origin", "HEAD"],
            cwd=self.scratch,
            env=env,
            timeout=math.inf,
            max_output=MAX_GIT_CONFIG,
            allow_daemons=True,  # such as git-credential-cache--daemon
        )
        if done.status == 0:
            return HostState("up")
        output = done.stderr.decode("utf-8", "replace")
        if "timed out during banner exchange" in output:
            return _judge_missing_greeting(output)
        failure = classify_error(_SSH_TRACE_LINE.sub("", output), str(self.scratch), environ=env)
        if isinstance(failure, UpstreamNotFound):  # GitLab names a repository in a subgroup only after a login.
            return await self._log_in_with_go()
        return _judge(failure)

    async def _log_in_with_go(self) -> HostState:
        self.logins_sent = 2  # `go` repeats a request that was refused.
        environ = await self._unattended(self.client.git_environment(None))
        failure = await list_tags(self.go, self.path, environ, self.scratch, timeout=math.inf)
        return HostState("up") if failure is None else _judge(failure)

    async def _unattended(self, environ: dict[str, str], *options: str) -> dict[str, str]:
        """Return `environ` with options for OpenSSH. Another program may not know them, so it is left as it is."""
        command = await self.client.openssh_command(environ)
        if command is None:
            return environ
        return environ | {"GIT_SSH_COMMAND": " ".join([command, _UNATTENDED_OPTIONS, *options])}


async def _try_each(urls: list[str], request: Callable[[str], Awaitable[HostState]]) -> HostState:
    """Try the URLs of one repository in turn, as `go` does. Its host is down only if they all are."""
    results = []
    for url in urls:
        results.append(await request(url))
        if results[-1].state == "up":
            return results[-1]
    return min(results, key=lambda result: (result.state != "rejected", result.state == "down", not result.is_silent))


def _judge_missing_greeting(trace: str) -> HostState:
    """`trace` is the output of `ssh -v`, which passes that flag on to the SSH for each jump host."""
    is_logging_in = trace.count("Remote protocol version") > trace.count("Authenticated to ")
    return _SLOW_LOGIN if is_logging_in else HostState("down", "its SSH server does not answer", is_silent=True)


def _judge(failure: UpstreamFailed) -> HostState:
    """Return what the failure of a request with a login shows."""
    if isinstance(failure, AccessDenied) or is_proxy_refusal(failure):
        return HostState("rejected", failure.reason)
    return HostState("down" if is_outage(failure) else "unknown", failure.reason)
