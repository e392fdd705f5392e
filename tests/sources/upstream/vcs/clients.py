"""Create `VersionControl` clients, and fetch files with them."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from p2pmods.base.concurrency.waiting_clients import client_waits
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.sources.upstream.net.circuit_breaker import HostReachability
from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment
from p2pmods.sources.upstream.sink import BytesSink
from p2pmods.sources.upstream.vcs.client import VcsLimits, VersionControl
from p2pmods.sources.upstream.vcs.errors import InternalHostGuard

if TYPE_CHECKING:
    from collections.abc import Callable
    from contextlib import AbstractContextManager

    from tests.sources.upstream.vcs.metered_host import MeteredHost

WIDGET = "github.com/acme/widget"
V1 = ModuleVersion(WIDGET, "v1.0.0")
posix = pytest.mark.posix("shell scripts")


async def resolve_nothing(host: str) -> list[str]:
    return []


async def fetch(vcs: VersionControl, kind: FileKind, module: ModuleVersion = V1) -> bytes:
    sink = BytesSink()
    await vcs.fetch_file(FileKey(module, kind), sink)
    return sink.getvalue()


def with_git(test: Callable[..., Any]) -> Callable[..., Any]:
    return pytest.mark.slow(pytest.mark.go(posix(test)))


def make_vcs(host: MeteredHost, token: str = "", idle_timeout: float = 0, **options: Any) -> VersionControl:
    return VersionControl(
        Path("go"),
        host.root.parent / "checkouts",
        reachability=HostReachability(),
        limits=VcsLimits(checkout_idle_timeout=idle_timeout),
        hosts=InternalHostGuard(environ={}, resolve=resolve_nothing),
        extra_env={**host.extra_env, "TOKEN": token},
        vcs_credentials=bool(token),
        clones=host.root.parent / "clones",
        **options,
    )


def command(environ: dict[str, str], *, is_one_command: bool = True) -> AbstractContextManager[None]:
    return client_waits(client_env=ClientEnvironment(environ, Patterns("*"), is_one_command=is_one_command))
