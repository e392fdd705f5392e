"""Try whether the user's `go` command can read the repositories of some modules.

A module's path does not say where Git connects or how it logs in. So each probe has `go` itself list the module's
tags, in the user's environment but with a temporary module cache. It has no terminal, never prompts, and never
stores or erases a login.
"""

from __future__ import annotations

import tempfile
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.concurrency.subprocesses import LimitExceeded, run_bounded
from p2pmods.base.errors import describe_error
from p2pmods.sources.upstream.errors import Unreachable, UpstreamFailed, UpstreamUnavailable
from p2pmods.sources.upstream.vcs.env import client_go_environment, without_prompts
from p2pmods.sources.upstream.vcs.errors import SOURCE, classify_error
from p2pmods.sources.upstream.vcs.logins import with_read_only_logins

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

PROBE_TIMEOUT: Final = 10.0  # seconds for one module
START_TIMEOUT: Final = 10.0  # seconds after which no further probe starts
_MAX_PROBES: Final = 16  # at the same time
_MAX_PROBES_PER_HOST: Final = 4  # An SSH server starts to drop connections when ten are logging in.
_MAX_OUTPUT: Final = 1 << 20


@dataclass(slots=True)
class HostResult:
    """The probes of the module `paths` that start with `host`. No probe starts after a failure."""

    host: str
    paths: list[str]
    readable: int = 0
    failures: dict[str, UpstreamFailed] = field(default_factory=dict)


class HostProber:
    """Runs `go` with the settings and credentials in `environ`, and lets it write only under `scratch`."""

    def __init__(self, go: Path, environ: Mapping[str, str], scratch: Path) -> None:
        self._go = go
        self._environ = environ
        self._scratch = scratch
        self._limiter = trio.CapacityLimiter(_MAX_PROBES)

    async def probe(self, paths: Iterable[str]) -> list[HostResult]:
        """Return a result for each host in the module `paths`."""
        by_host = defaultdict(list)
        for path in sorted(paths):
            by_host[path.partition("/")[0]].append(path)
        results = [HostResult(host, its_paths) for host, its_paths in by_host.items()]
        deadline = trio.current_time() + START_TIMEOUT
        async with trio.open_nursery() as nursery:
            for result in results:
                nursery.start_soon(self._probe_host, result, deadline)
        return results

    async def _probe_host(self, result: HostResult, deadline: float) -> None:
        """Try one module first, because hosts lock an account after several rejected logins.

        The others still need their own probes. A vanity path or `insteadOf` can lead each to another server.
        """
        await self._probe_until_failure(result, iter(result.paths[:1]), deadline)
        others = iter(result.paths[1:])
        async with trio.open_nursery() as nursery:
            for _ in range(_MAX_PROBES_PER_HOST):
                nursery.start_soon(self._probe_until_failure, result, others, deadline)

    async def _probe_until_failure(self, result: HostResult, paths: Iterator[str], deadline: float) -> None:
        for path in paths:
            async with self._limiter:
                if result.failures or trio.current_time() >= deadline:
                    return
                failure = await list_tags(self._go, path, self._environ, self._scratch, timeout=PROBE_TIMEOUT)
                if failure is None:
                    result.readable += 1
                else:
                    result.failures[path] = failure


async def list_tags(
    go: Path, path: str, environ: Mapping[str, str], scratch: Path, *, timeout: float
) -> UpstreamFailed | None:
    """Let `go` list the tags of module `path` with the logins in `environ`, and return its failure, if any."""
    try:
        directory = new_module(scratch)
        done = await run_bounded(
            # Without `-retracted`, `go` would also fetch the latest version to read its go.mod.
            [go, "list", "-m", "-versions", "-retracted", "--", path],
            cwd=directory,
            env=client_go_environment(directory, with_read_only_logins(without_prompts(environ))),
            timeout=timeout,
            max_output=_MAX_OUTPUT,
            allow_daemons=True,  # such as git-credential-cache--daemon
        )
    except LimitExceeded as error:
        return Unreachable(SOURCE, str(error))
    except OSError as error:
        return UpstreamUnavailable(SOURCE, f"cannot start `go`: {describe_error(error)}")
    if done.status != 0 or not done.stdout:
        return classify_error(done.stderr.decode("utf-8", "replace"), str(directory), environ=environ)
    return None


def new_module(scratch: Path) -> Path:
    """Return a new directory, whose go.mod keeps `go` from finding a project above it. Raises OSError."""
    directory = Path(tempfile.mkdtemp(dir=scratch))
    (directory / "tmp").mkdir()
    (directory / "go.mod").write_text("module probe\n\ngo 1.17\n")
    return directory
