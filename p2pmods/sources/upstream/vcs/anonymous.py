"""Find a module's repository, and see whether its host answers, without logging in.

Git and SSH have too many ways to log in to turn each one off. So they are only asked where they would connect, and
the request is then made without the user's configuration:

| Step                       | Who does it                                                                     |
| find the repository's URL  | `go`, without GOAUTH, and unable to start any program                           |
| request it over HTTP       | Git, with an empty home directory and only the settings for proxies and for TLS |
| request it over SSH        | this module, which hangs up after the server's greeting                         |

Any other way to a host may involve a login: a tunnel, another SSH program, a remote helper or another version control
system. Its state is unknown.
"""

from __future__ import annotations

import math
import os
import re
import shlex
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, Literal

import trio

from p2pmods.base.concurrency.subprocesses import Completed, run_bounded
from p2pmods.base.errors import describe_error, leaf_exceptions
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.sources.upstream.errors import AccessDenied
from p2pmods.sources.upstream.vcs.env import (
    GIT_CONFIG_TIMEOUT,
    MAX_GIT_CONFIG,
    client_go_environment,
    git_http_config,
    with_git_options,
    without_prompts,
)
from p2pmods.sources.upstream.vcs.errors import classify_error, is_outage, is_proxy_refusal
from p2pmods.sources.upstream.vcs.probe import new_module

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from p2pmods.sources.upstream.errors import UpstreamFailed

_OPENSSH: Final = re.compile(r"(.*[/\\])?ssh(\.exe)?", re.IGNORECASE)
_SHELL_OPERATOR: Final = re.compile(r"[;|&`#\n]|\$\(")
_SSH_URL: Final = re.compile(r"(git\+ssh|ssh\+git|ssh)://|[^/:]+:(?!//|:)")
_PLAIN_URL: Final = re.compile(r"(https?|git|file)://|/")
_SSH_DETOURS: Final = frozenset({"proxycommand", "proxyjump", "bindaddress", "bindinterface"})
_SSH_GREETING: Final = b"SSH-2.0-p2pmods\r\n"
_MAX_SSH_GREETING: Final = 8192  # bytes, including the lines that a server may send first

_WORK_DIRECTORY: Final = re.compile(r"^mkdir -p .* # (?P<vcs>\S+) (?P<url>\S+)$", re.MULTILINE)
_TRACE_LINE: Final = re.compile(r"^# .*\n", re.MULTILINE)
_QUALIFIED_PATH: Final = re.compile(r"[^/]+(/[^/]+)+?\.git(?=/|$)")
_USER_INFO: Final = re.compile(r"^((?:[a-z0-9+]+://)?)[^/]*@", re.IGNORECASE)
_PROXY_PASSWORD: Final = re.compile(r"^(?:[a-z0-9+]+://)?[^/:]*:[^/]*@", re.IGNORECASE)
_PROXY_SETTING: Final = re.compile(r"(https?|all)_proxy|http\.proxy", re.IGNORECASE)
_REPOSITORY_VARIABLES: Final = re.compile(r"GIT_(DIR|WORK_TREE|COMMON_DIR|TRACE.*|CURL_VERBOSE)")
# The variables that may lead Git or curl to a login. The exceptions only say how to reach a host.
_LOGIN_VARIABLES: Final = re.compile(
    r"GIT_(?!(EXEC_PATH|(PROXY_)?SSL_(CAINFO|CAPATH|NO_VERIFY|VERSION|CIPHER_LIST)|HTTP_USER_AGENT)$).*"
    r"|NETRC|CURL_HOME|XDG_CONFIG_HOME"
)
# The failures that a missing client certificate or proxy password cannot cause.
_PLAIN_OUTAGE: Final = re.compile(
    r"(returned error:|reading \S+:) 5[0-9]{2}|(code|response) 50[234]|bad gateway|service unavailable"
    r"|connection refused|could not resolve|no such host|failed to connect|no route to host|unreachable",
    re.IGNORECASE,
)


@dataclass(frozen=True, slots=True)
class HostState:
    """What a request has shown. `is_silent` means that the host has not answered in time.

    `login` says how Git logs in, if an anonymous request has shown that.
    """

    state: Literal["up", "down", "rejected", "unknown"]
    reason: str = ""
    is_silent: bool = False
    login: Literal["password", "openssh", "other program"] | None = None


_OTHER_PROGRAM: Final = HostState("unknown", "Git reaches it through another program", login="other program")


class AnonymousClient:
    """Makes the requests for a user who has `environ`, and writes only under the directory `scratch`.

    A host that has not answered a request after `timeout` seconds is silent. With `logs_in_to_proxy`, a web proxy
    gets the password that is in its URL. The methods raise OSError and LimitExceeded if a program cannot be used.
    """

    def __init__(
        self, go: Path, environ: Mapping[str, str], scratch: Path, timeout: float, *, logs_in_to_proxy: bool
    ) -> None:
        self._go = go
        self._environ = without_prompts(environ)
        self._scratch = scratch
        self._timeout = timeout
        self._logs_in_to_proxy = logs_in_to_proxy

    async def find_repository(self, path: str) -> list[str] | HostState:
        """Return the URLs at which `go` would try Git for module `path`, or else what is known about its host."""
        directory = new_module(self._scratch)
        # `go -x` prints the URL before it creates this directory. It stops there, because a file is in the way.
        (directory / "mod" / "cache").mkdir(parents=True)
        (directory / "mod" / "cache" / "vcs").touch()
        env = client_go_environment(directory, self._without_proxy_logins(self._environ))
        env |= {"PATH": str(directory), "GOAUTH": "off", "NETRC": os.devnull}
        command = [str(self._go), "list", "-x", "-m", "-versions", "-retracted", "--", path]
        done = await self._request(command, env, directory)
        if done is None:
            return self._silence()
        if done.status == 0:  # The `go-import` tag names a module proxy.
            return HostState("up")
        output = done.stderr.decode("utf-8", "replace")
        if found := _WORK_DIRECTORY.search(output):
            return [found["url"]] if found["vcs"].startswith("git") else HostState("unknown", "it does not use Git")
        if "missing Git command" in output and (qualified := _QUALIFIED_PATH.match(path)):
            is_insecure = Patterns(GoSettings(self._environ).get("GOINSECURE")).matches(path)
            schemes = ("git", "https", "http", "ssh") if is_insecure else ("https", "ssh")
            return [f"{scheme}://{qualified[0]}" for scheme in schemes]
        failure = classify_error(_TRACE_LINE.sub("", output), str(directory), environ=self._environ)
        return self._judge(failure, lacks_login=self._without_proxy_logins(self._environ) != self._environ)

    async def request(self, url: str) -> HostState:
        """Return the state of the host to which Git connects for the repository `url`."""
        environ = self.git_environment(url)
        target = (await self._ask_git(environ, "ls-remote", "--get-url", "origin")).strip()
        if target.startswith("git://") and await self._has_git_proxy(environ):
            return _OTHER_PROGRAM
        if _PLAIN_URL.match(target):
            return await self._request_with_git(target, environ)
        if _SSH_URL.match(target):
            if (command := await self.openssh_command(environ)) is None:
                return replace(_OTHER_PROGRAM, reason="your SSH command may log in")
            return replace(await self._greet_ssh_server(command, environ), login="openssh")
        return _OTHER_PROGRAM

    def git_environment(self, url: str | None) -> dict[str, str]:
        """Return the user's environment for a Git in `scratch` whose remote `origin` is `url`, as in Go's clone."""
        env = {name: value for name, value in self._environ.items() if not _REPOSITORY_VARIABLES.fullmatch(name)}
        env |= {"GIT_CEILING_DIRECTORIES": str(self._scratch.parent), "LC_ALL": "C"}
        return env if url is None else with_git_options(env, [("remote.origin.url", url)])

    async def openssh_command(self, environ: Mapping[str, str]) -> str | None:
        """Return the shell command that Git runs for SSH, or None unless options for OpenSSH can be appended."""
        command = environ.get("GIT_SSH_COMMAND") or await self._ask_git(environ, "config", "core.sshCommand")
        command = command.strip() or shlex.quote(environ.get("GIT_SSH") or "ssh")
        return command if is_openssh(command) else None

    async def _has_git_proxy(self, environ: Mapping[str, str]) -> bool:
        return bool(environ.get("GIT_PROXY_COMMAND") or await self._ask_git(environ, "config", "core.gitProxy"))

    async def _request_with_git(self, url: str, environ: Mapping[str, str]) -> HostState:
        configured = {}
        if url.startswith("http"):
            listing = await self._ask_git(environ, "config", "--null", "--type=path", "--get-urlmatch", "http", url)
            configured = {key: value for key, _, value in (entry.partition("\n") for entry in listing.split("\0"))}
        settings = {**environ, **configured}
        has_certificate = any(settings.get(name) for name in ("GIT_SSL_CERT", "http.sslcert", "http.proxysslcert"))
        lacks_login = has_certificate or self._without_proxy_logins(settings) != settings

        env = {name: value for name, value in environ.items() if not _LOGIN_VARIABLES.fullmatch(name)}
        env = without_prompts(self._without_proxy_logins(env))
        env |= {name: str(self._scratch) for name in ("HOME", "USERPROFILE")}
        env |= {"GIT_CONFIG_NOSYSTEM": "1", "GIT_CEILING_DIRECTORIES": str(self._scratch.parent)}
        options = git_http_config(self._without_proxy_logins(configured).items())
        env = with_git_options(env, [*options, ("http.emptyAuth", "false")])  # Otherwise Git would try Kerberos.
        done = await self._request(["git", "ls-remote", "--", _without_user(url), "HEAD"], env, self._scratch)
        if done is None:
            return self._silence()
        if done.status == 0:
            return HostState("up")
        failure = classify_error(done.stderr.decode("utf-8", "replace"), str(self._scratch), environ=environ)
        if isinstance(failure, AccessDenied) and not is_proxy_refusal(failure):
            return HostState("up", login="password")
        return self._judge(failure, lacks_login=lacks_login)

    async def _greet_ssh_server(self, command: str, environ: Mapping[str, str]) -> HostState:
        # With -G, SSH prints the options for Git's arguments instead of connecting.
        env = {
            **environ,
            "GIT_SSH_COMMAND": f"{command} -G >&2",
            "GIT_SSH_VARIANT": "ssh",
            "GIT_ALLOW_PROTOCOL": "ssh",
        }
        lines = (await self._run_git(env, "ls-remote", "origin")).stderr.decode("utf-8", "replace").splitlines()
        options = {name: value for name, _, value in (line.partition(" ") for line in lines) if value != "none"}
        if "hostname" not in options or not re.fullmatch("[0-9]{1,5}", options.get("port", "")):
            return HostState("unknown", "SSH cannot read its configuration")
        if _SSH_DETOURS.intersection(options):
            return HostState("unknown", "SSH does not connect to it directly")
        result = self._silence()
        with trio.move_on_after(self._timeout):
            result = await _exchange_greetings(options["hostname"], int(options["port"]))
        if result.state == "down" and os.path.lexists(options.get("controlpath", "")):
            return HostState("unknown", "SSH may still reach it through an open connection", result.is_silent)
        return result

    def _judge(self, failure: UpstreamFailed, *, lacks_login: bool) -> HostState:
        """`lacks_login` means that the user has a proxy password or a client certificate that was not sent."""
        if is_proxy_refusal(failure):
            state: Literal["rejected", "unknown"] = "rejected" if self._logs_in_to_proxy else "unknown"
            return HostState(state, "the web proxy requires a login")
        if isinstance(failure, AccessDenied):
            return HostState("up")
        may_be_for_login = lacks_login and not _PLAIN_OUTAGE.search(failure.reason)
        return HostState("down" if is_outage(failure) and not may_be_for_login else "unknown", failure.reason)

    def _silence(self) -> HostState:
        return HostState("down", f"timed out after {self._timeout:g} s", is_silent=True)

    def _without_proxy_logins(self, settings: Mapping[str, str]) -> dict[str, str]:
        """Return variables or Git settings without the logins in proxy URLs that must not or cannot be sent."""
        result = dict(settings)
        for name in filter(_PROXY_SETTING.fullmatch, settings):
            if not (self._logs_in_to_proxy and _PROXY_PASSWORD.match(settings[name])):
                result[name] = _without_user(settings[name])
        return result

    async def _request(self, command: list[str], env: Mapping[str, str], directory: Path) -> Completed | None:
        """Run a program that contacts the host, and return None if it does not end in time."""
        with trio.move_on_after(self._timeout):
            return await run_bounded(command, cwd=directory, env=env, timeout=math.inf, max_output=MAX_GIT_CONFIG)
        return None

    async def _ask_git(self, environ: Mapping[str, str], *arguments: str) -> str:
        done = await self._run_git(environ, *arguments)
        if done.status > 1:  # `git config` exits with 1 if nothing is set.
            raise OSError("Git cannot read its configuration")
        return os.fsdecode(done.stdout)

    async def _run_git(self, environ: Mapping[str, str], *arguments: str) -> Completed:
        command = ["git", *arguments]
        return await run_bounded(
            command, cwd=self._scratch, env=environ, timeout=GIT_CONFIG_TIMEOUT, max_output=MAX_GIT_CONFIG
        )


def is_openssh(command: str) -> bool:
    """Return whether `command` runs only OpenSSH. Git runs it in a POSIX shell, even on Windows."""
    try:
        words = shlex.split(command)
    except ValueError:
        return False
    return bool(words and _OPENSSH.fullmatch(words[0])) and not _SHELL_OPERATOR.search(command)


async def _exchange_greetings(host: str, port: int) -> HostState:
    """Stop before a user is named, because a server counts even an attempt without a key as a failed login."""
    received = b""
    try:
        async with await trio.open_tcp_stream(host, port) as stream:
            await stream.send_all(_SSH_GREETING)
            async for data in stream:
                received += data
                if received.startswith(b"SSH-") or b"\nSSH-" in received:
                    return HostState("up")
                if len(received) > _MAX_SSH_GREETING:
                    break
    except OSError as error:
        return HostState("down", f"cannot connect to {host} port {port}: {_describe_cause(error)}")
    except (UnicodeError, OverflowError):
        return HostState("unknown", "SSH has an invalid host name or port for it")
    except trio.BrokenResourceError:
        pass
    if received:
        return HostState("unknown", f"{host} port {port} does not answer as an SSH server")
    return HostState("down", f"{host} port {port} closed the connection")


def _describe_cause(error: OSError) -> str:
    """Describe the failure of the first address, which Trio wraps."""
    cause = next(leaf_exceptions(error.__cause__ or error))
    if isinstance(cause, OSError) and cause.errno is not None and cause.errno > 0:
        return os.strerror(cause.errno)
    return describe_error(error)


def _without_user(url: str) -> str:
    return _USER_INFO.sub(r"\1", url)
