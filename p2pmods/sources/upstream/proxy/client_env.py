"""The environment variables of a client command, used to download modules with its credentials.

Without a node, the `go` command runs Git in the user's shell, with its SSH agent, netrc, credential helpers and
tokens. The node does the same for the requests in that command's session, in three cases:

- The user has marked the module path as private.
- The node stands in for `direct`, which the command's GOPROXY lacks.
- A proxy has rejected the node's own credentials.

The environment is discarded when the session has ended, and the downloads and tag checks that it started have too.
"""

from __future__ import annotations

import time
from functools import cached_property, partial
from itertools import count, pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast

import trio

from p2pmods.base.concurrency.request_context import current_context
from p2pmods.base.concurrency.waiting_clients import has_waiting_client
from p2pmods.go.gocmd.run_go import inherited_environment
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.proxy.goauth import GoAuth

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from p2pmods.go.gomod.goproxy import ProxyStep
    from p2pmods.go.gomod.patterns import PathMatcher

MAX_ENVIRON_SIZE: Final = 6 << 20  # bytes; Linux cannot start a program with more (see bprm_stack_limits)

# The `go` command searches for one import per processor, and requests all prefixes of each at once. Those runs mostly
# wait for the network, so this limit is only meant to bound their memory.
MAX_DOWNLOADS: Final = 64
_numbers: Final = count(1)


class ClientEnvironment:
    """The environment of one client command. `private_paths` matches the paths that are private for it.

    Instances compare by identity, because one client may have access to modules that another does not. `program`
    is the command's `go` executable, if it is known, and `is_listed` returns whether its go.sum has a module path.
    """

    def __init__(
        self,
        environ: Mapping[str, str],
        private_paths: PathMatcher,
        *,
        is_one_command: bool = False,
        program: Path | None = None,
        is_listed: Callable[[str], bool] = lambda _path: False,
    ) -> None:
        self.is_one_command = is_one_command  # false for `p2pmods run`, which may start any number of commands
        self.created_at = time.time()
        self.environ = inherited_environment(environ, program)
        self.is_listed = is_listed
        self.direct_paths: set[str] = set()  # the modules for which the node has stood in for `direct`
        self.hosts_needing_login: set[str] = set()  # the proxies that have rejected the node's credentials
        self.hosts_refusing_login: set[str] = set()  # those whose last response has rejected this client's as well
        self.hosts_tried: set[str] = set()  # those to which the node has sent a request that this client waited for
        self.left_files: dict[str, Callable[[Path], None]] = {}  # by URL path; see `record_failure`
        self.silent_hosts: frozenset[str] = frozenset()  # the Git hosts that have just not answered `p2pmods run`
        self._private_paths = private_paths
        self.is_go = program is not None
        self.number = next(_numbers)
        # Separate circuit breakers, because this client's proxies or prompts may fail or hang while others work.
        self.reachability = HostReachability()
        self.limiter = trio.CapacityLimiter(MAX_DOWNLOADS)
        self.go_settings: Mapping[str, str] | None = None  # cached here by VersionControl after it has run `go env`
        self.go_settings_lock = trio.Lock()

    def __repr__(self) -> str:
        return f"<ClientEnvironment {self.number}>"  # never reveal the variables

    def applies_to(self, path: str) -> bool:
        """Return whether this environment is used to download `path`, which the client must have marked private."""
        return self._private_paths.matches(path)

    @cached_property
    def goauth(self) -> GoAuth:
        """The client's credentials for module proxies."""
        return GoAuth(self.environ, partial(self._settings.get, "GOAUTH"))

    @cached_property
    def runs_vcs_itself(self) -> bool:
        """Whether this is a `go` command that goes on to `direct` if the node does not find a module."""
        return self.is_go and any(step.kind == "direct" for step in self._settings.downloads().proxies)

    @cached_property
    def fallbacks(self) -> dict[str | None, ProxyStep]:
        """The proxies that this `go` command asks after any error of the node, by URL."""
        steps = self._settings.downloads().proxies if self.is_go else ()
        return {step.url: step for earlier, step in pairwise(steps) if earlier.fall_through_any}

    def record_failure(self, url_path: str) -> None:
        """Record that the node has no source for a file. If it is in `left_files`, report where `go` will put it."""
        if (watch := self.left_files.pop(url_path, None)) is not None:
            watch(Path(self._settings.emulate_go_env()["GOMODCACHE"], "cache", "download", url_path))

    @cached_property
    def _settings(self) -> GoSettings:
        return GoSettings(self.environ)


def parse_environ(table: Any) -> dict[str, str]:
    """Validate and return an environment received over the control API.

    Raises ValueError, whose message never quotes the environment.
    """
    if not isinstance(table, dict) or not all(isinstance(value, str) for value in table.values()):
        raise ValueError("environ must be an object with string values")
    if any(not name or "=" in name or "\0" in name or "\0" in value for name, value in table.items()):
        raise ValueError("environ contains an invalid variable")
    try:
        size = sum(len(f"{name}={value}".encode("utf-8", "surrogateescape")) + 1 for name, value in table.items())
    except UnicodeEncodeError as error:
        raise ValueError("environ contains an invalid variable") from error
    if size > MAX_ENVIRON_SIZE:
        raise ValueError(f"environ is larger than {MAX_ENVIRON_SIZE >> 20} MiB")
    return table


def client_env_for(path: str) -> ClientEnvironment | None:
    """Return the environment of the client that the calling task serves if module `path` is private, else None."""
    return cast("ClientEnvironment | None", current_context().client_env_for(path))


def current_client_env() -> ClientEnvironment | None:
    """Return the environment of the client that the calling task serves, unless the task is background work."""
    context = current_context()
    if context.client_env is None or not context.purpose.may_prompt:
        return None
    return cast("ClientEnvironment | None", context.client_env())


def is_repeated_by_go() -> bool:
    """Return whether the calling task serves a `go` command that tries another proxy if the node fails."""
    command = current_client_env()
    return command is not None and bool(command.fallbacks)


def vcs_env_for(path: str) -> ClientEnvironment | None:
    """Return the environment in which to run version control for module `path`, or None for the node's own.

    Only a request by an identified `go` command shows that `go` alone would use the login. A prefetch or another
    program gets it only for a module that has had such a request, or that is in go.sum.
    """
    if (private := client_env_for(path)) is not None:
        return private
    client_env = current_client_env()
    if client_env is None or client_env.runs_vcs_itself:
        return None
    if client_env.is_go and has_waiting_client():
        client_env.direct_paths.add(path)
    return client_env if path in client_env.direct_paths or client_env.is_listed(path) else None
