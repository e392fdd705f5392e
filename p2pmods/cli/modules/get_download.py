"""Resolve the version queries in the plan of `p2pmods get`, and make the node download its files."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

import httpx
import trio

from p2pmods.base.errors import InvalidPath, InvalidVersion, MalformedData, UserError
from p2pmods.cli.client.control_api import NodeRefused
from p2pmods.cli.client.sessions import parse_error_text
from p2pmods.cli.modules.get_plan import GetPlan, Query
from p2pmods.cli.terminal.progress import progress, waiting
from p2pmods.go.gomod.info import parse_info
from p2pmods.go.gomod.modfile import ModFile, parse_go_mod
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.go.gomod.semver import is_pseudo_version, is_valid
from p2pmods.go.gomod.version_query import is_list_query, resolve_latest, resolve_query

if TYPE_CHECKING:
    from collections.abc import Sequence

    from p2pmods.cli.client.sessions import ProxySession

MAX_REQUESTS: Final = 24  # Maximum number of concurrent requests. The node has its own limit per upstream.
MAX_METADATA_SIZE: Final = 16 << 20  # Maximum size of a metadata file or version list, in bytes.
CONNECT_TIMEOUT: Final = 10.0  # Seconds to connect over loopback. The node applies its own response timeouts.

# Errors that leave a query unresolved: node errors, network errors and malformed responses.
_RESOLVE_ERRORS: Final = (httpx.HTTPError, httpx.InvalidURL, UserError, MalformedData, InvalidPath, InvalidVersion)


@dataclass(slots=True)
class GetRun:
    """One run of `get`. `failed` maps the name of each file or query that has failed so far to the reason."""

    client: httpx.AsyncClient
    session: ProxySession
    failed: dict[str, str] = field(default_factory=dict)

    async def fetch(self, files: Sequence[FileKey]) -> None:
        """Make the node cache `files`, and record the reason for each that fails."""
        if files:
            await trio.to_thread.run_sync(self._fetch, files, abandon_on_cancel=True)

    def _fetch(self, files: Sequence[FileKey]) -> None:
        # Metadata first, so that the node looks up the checksum records while the zips download.
        files = sorted(files, key=lambda key: key.kind is FileKind.ZIP)
        with progress("downloading", files) as step:
            for key, reason in self.session.fetch(files):
                if reason is not None:
                    self.failed[str(key)] = reason
                step(key)

    async def resolve(self, query: Query) -> ModuleVersion | None:
        """Resolve a query to a module version. If that fails, record the failure and return None.

        The path may name a package, so its parent paths are tried too, for as long as the answer is "not found".
        After any other failure the path may be a nested module, for which a parent module must not stand in.
        """
        failures = {}
        for candidate in (query, *query.parents()):
            try:
                return await self._resolve_exactly(candidate)
            except _RESOLVE_ERRORS as error:
                if not _is_not_found(error):
                    failures = {str(candidate): str(error)}
                    break
                failures = failures or {str(query): str(error)}
        self.failed |= failures
        return None

    async def go_mod(self, module: ModuleVersion) -> ModFile | None:
        """Return the go.mod of `module`, or None if it cannot be read."""
        with contextlib.suppress(*_RESOLVE_ERRORS):
            return parse_go_mod(await self._read_mod(module))
        return None

    async def _resolve_exactly(self, query: Query) -> ModuleVersion:
        if query.is_latest:
            version = await self._latest_version(query)
        elif is_list_query(query.query):
            version = await self._version_from_list(query)
        else:
            version = await self._version_from_info(query)
        return ModuleVersion(query.path, version)

    async def _version_from_list(self, query: Query) -> str:
        """Resolve a range or a prefix (`v1`, `v1.2`) as `go` does: from the version list, or as a branch."""
        try:
            return await resolve_query(query.path, await self._read(query.list_path), self._read_mod, query.query)
        except MalformedData:
            if is_valid(query.query):
                return await self._version_from_info(query)
            raise

    async def _latest_version(self, query: Query) -> str:
        """Resolve `latest` as `go` does: the latest tag, else `@latest`, else the latest pseudo-version."""
        listed = None
        try:
            listed = await resolve_latest(query.path, await self._read(query.list_path), self._read_mod)
        except (UserError, MalformedData) as error:
            if not _is_not_found(error):
                raise
        if listed is not None and not is_pseudo_version(listed):
            return listed
        try:
            return await self._version_from_info(query)
        except (UserError, MalformedData):
            if listed is None:
                raise
            return listed

    async def _version_from_info(self, query: Query) -> str:
        return parse_info(await self._read(query.url_path)).version

    async def _read_mod(self, module: ModuleVersion) -> bytes:
        return await self._read(FileKey(module, FileKind.MOD).url_path)

    async def _read(self, path: str) -> bytes:
        """GET `path` and return the body. Raises NodeRefused with the node's reason unless the status is 200."""
        body = bytearray()
        async with self.client.stream("GET", f"{self.session.url}/{path}") as response:
            async for chunk in response.aiter_raw():
                if len(body) < MAX_METADATA_SIZE:
                    body += chunk
        if response.status_code != 200:
            raise NodeRefused(response.status_code, parse_error_text(body.decode("utf-8", "replace")))
        return bytes(body)


def _is_not_found(error: Exception) -> bool:
    """Return whether `go` would go on to the parent paths after `error`.

    It does if the path cannot be that of a module, if no version matches, and after a 404. In a session, the node
    responds to a refusal with 403 and to a temporary failure with 503.
    """
    if isinstance(error, NodeRefused):
        return error.status == HTTPStatus.NOT_FOUND
    return isinstance(error, MalformedData | InvalidPath | InvalidVersion)


async def download_plan(plan: GetPlan, session: ProxySession) -> dict[str, str]:
    """Resolve the plan's queries, download its files, and return the failures by name.

    Afterward, the requirements of each module named on the command line are downloaded too.
    """
    limits = httpx.Limits(max_connections=MAX_REQUESTS, max_keepalive_connections=MAX_REQUESTS)
    timeout = httpx.Timeout(None, connect=CONNECT_TIMEOUT)
    async with httpx.AsyncClient(limits=limits, timeout=timeout, trust_env=False, verify=False) as client:  # noqa: S501
        download = GetRun(client, session)
        with waiting("resolving versions"):
            async with trio.open_nursery() as nursery:
                for query in plan.queries:
                    nursery.start_soon(_add_resolved, download, query, plan)
                for module in plan.named:
                    nursery.start_soon(_find_module, download, module, plan)
        await download.fetch(list(plan.files))
        with waiting("resolving dependencies"):
            files = await _add_requirements(download, plan)
        await download.fetch(files)
        return download.failed


async def _add_resolved(download: GetRun, query: Query, plan: GetPlan) -> None:
    module = await download.resolve(query)
    if module is None:
        return
    if query.is_from_user:
        plan.add_named(module, query.path)
    else:
        plan.add(module)


async def _find_module(download: GetRun, named: ModuleVersion, plan: GetPlan) -> None:
    """If `named` is a package, replace it in the plan by the module that contains it.

    Doing this first keeps the package's .mod and .zip out of the node's list of failures.
    """
    module = await download.resolve(Query(named.path, named.version))
    if download.failed.pop(str(named), None) is not None or (module and module.path == named.path):
        return  # If it has failed, its files will too, and the node then reports more detail.
    if module is not None:
        plan.add_named(module, plan.named[named])
    plan.drop(named)


async def _add_requirements(download: GetRun, plan: GetPlan) -> list[FileKey]:
    """Add the requirements of the named modules to the plan, and return their files."""
    files = []
    for module in plan.named:
        if str(FileKey(module, FileKind.MOD)) not in download.failed and (mod := await download.go_mod(module)):
            plan.go_versions[module] = mod.go or ""
            plan.mods.append((None, [replace(mod, toolchain=None)]))  # That line counts only in a main module.
            for required in mod.requires:
                files += plan.add(required, optional=True)
    return files
