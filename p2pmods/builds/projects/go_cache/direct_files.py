"""Decides which files `go` does not request from the node. Offline, only Go's own module cache can supply those.

These *direct* files are the ones that GONOPROXY matches, or all files if GOPROXY does not lead to the node.
"""

from __future__ import annotations

import stat
import tempfile
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.base.system.ci import is_ci_job
from p2pmods.config.settings.self_address import SelfAddresses
from p2pmods.config.state.setup_record import read_setup_record
from p2pmods.config.values.values import Address
from p2pmods.go.gocmd.build_mode import WRAPPER_PROXY
from p2pmods.go.gocmd.download_settings import DownloadSettings
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.paths import is_toolchain

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from p2pmods.config import Config
    from p2pmods.go.gocmd.build_mode import BuildMode
    from p2pmods.go.gomod.patterns import Patterns
    from p2pmods.protocol.replication.needs import Need
    from p2pmods.store.module_cache import ModuleCache

_NO_ADDRESSES: Final = SelfAddresses(Address("", 0))


@dataclass(frozen=True, slots=True)
class GoRoute:
    """Where one kind of build gets its modules offline. `no_proxy` is its effective GONOPROXY."""

    cache: ModuleCache
    no_proxy: Patterns
    uses_node: bool

    @classmethod
    def of(cls, settings: DownloadSettings, *, uses_node: bool) -> GoRoute:
        """Return the route of a command that has `settings`."""
        # This imports trio, which the help of a command must not wait for.
        from p2pmods.store.module_cache import ModuleCache

        return cls(ModuleCache(Path(settings.module_cache)), settings.no_proxy, uses_node)

    def is_direct(self, path: str) -> bool:
        return not self.uses_node or self.no_proxy.matches(path)

    def lacks(self, need: Need) -> bool:
        """Return whether the file is direct, and `go` could not use it from its cache. Blocks."""
        if not self.is_direct(need.path):
            return False
        if is_toolchain(need.path) and not self.uses_node and not self.cache.has_checksum_record(need.key.module):
            return True  # `go` verifies a toolchain at every start.
        return not self.cache.has(need.key) or self.cache.contradicts(need.key, need.h1)


@dataclass(frozen=True, slots=True)
class GoRoutes:
    """Reads Go's settings, which `environ` locates, for the node of the directory `data`, which has `addresses`."""

    data: Path
    environ: Mapping[str, str]
    addresses: SelfAddresses = _NO_ADDRESSES
    is_server: bool = False

    @classmethod
    def to_node(cls, config: Config, environ: Mapping[str, str], url: str | None = None) -> GoRoutes:
        """Return the routes for the node that has `config` and, if it is running, `url`."""
        return cls(config.data, environ, SelfAddresses(config.listen, url), config.is_server)

    @property
    def is_workstation(self) -> bool:
        """Whether plain `go` commands matter. A CI job uses `p2pmods run`, and a server serves other machines."""
        return not self.is_server and not is_ci_job(self.environ)

    def of(self, mode: BuildMode) -> GoRoute:
        """Return the route that a build in `mode` would take now. Blocks."""
        variables = {**mode.route_variables, "GOPROXY": mode.proxies}
        # A mode without a module cache was not recorded from a command, so nothing is known about its environment.
        is_recorded = bool(mode.module_cache)
        values = GoSettings({**self.environ, **variables} if is_recorded else self.environ).emulate_go_env()
        settings = DownloadSettings.of(values, self._is_node)
        is_assumed = not is_recorded or not self.is_workstation or WRAPPER_PROXY in mode.proxies
        return GoRoute.of(settings, uses_node=is_assumed or settings.reaches_node_offline)

    def repeated(self, mode: BuildMode) -> BuildMode:
        """Return an earlier build's mode, with the usual cache if its own was temporary. Blocks."""
        if not mode.module_cache or not _is_discarded(Path(mode.module_cache)):
            return mode
        usual = GoSettings({**self.environ, "GOENV": mode.goenv}).downloads()
        return replace(mode, module_cache=usual.module_cache)

    def missing(self, mode: BuildMode, needs: Iterable[Need]) -> set[Need]:
        """Return the direct files that Go's cache lacks for a build in `mode`. Blocks."""
        return set(filter(self.of(self.repeated(mode)).lacks, needs))

    def _is_node(self, url: str) -> bool:
        if self.addresses.matches(url):
            return True
        with suppress(UserError):  # `doctor` reports a damaged record.
            record = read_setup_record(self.data)
            return record is not None and replace(self.addresses, recorded=record.node).matches(url)
        return False


def _is_discarded(cache: Path) -> bool:
    """Return whether a module cache is gone for good: together with its parent, or from a directory such as /tmp."""
    with suppress(OSError):
        if cache.exists():
            return False
        return bool(cache.parent.stat().st_mode & stat.S_ISVTX) or cache.parent.samefile(tempfile.gettempdir())
    return True
