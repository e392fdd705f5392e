"""Find out whether the upstream blocks a module version on purpose, or no longer has it.

The public mirror refuses known malware with a 403 whose body says so. Corporate proxies enforce a block list with 403
or 451. A blocked version must not be downloaded from peers either. But the same statuses also occur for reasons that
have nothing to do with the version, and then the node may still use its peers:

- A proxy refuses everything, because it blocks a region or a login has expired. A *control request* detects this: as
  in an experiment, it requests a harmless path, to see whether that is refused too.
- The target of a redirect refuses, for example because a signed URL has expired.
- A firewall refuses the Range header of a probe. A request without it detects this.

Athens blocks a version with a 404. That cannot be distinguished from a deleted tag, so it is not a refusal.
A broken proxy may answer 404 to everything, so a 404 too needs a control request before a version counts as gone.
"""

from __future__ import annotations

import itertools
import math
import os
import re
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.errors import NotFound
from p2pmods.go.gomod.gosumdb import PUBLIC_NAME
from p2pmods.sources.upstream.clearance import ZIP_CONTROL_PATH
from p2pmods.sources.upstream.errors import (
    FailedAttempt,
    LoginPaused,
    LoginRejected,
    MalwareNotice,
    MalwareRefusal,
    PolicyRefusal,
    RedirectRefused,
    Unreachable,
    UpstreamFailed,
    UpstreamNotFound,
)
from p2pmods.sources.upstream.file_url import file_path
from p2pmods.sources.upstream.limits import ResourceKind
from p2pmods.sources.upstream.sink import BytesSink

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from p2pmods.go.gomod.goproxy import ProxyStep
    from p2pmods.sources.upstream.proxy.client import ProxyClient
    from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment
    from p2pmods.sources.upstream.proxy.response_classification import ResponseHead

_POLICY_STATUSES: Final = (403, 451)
_RANGE_STATUSES: Final = (*_POLICY_STATUSES, 400, 405, 416, 501)  # may be about a probe's Range header
_DENIAL_STATUSES: Final = (401, 403, 407, 451)
# Like ZIP_CONTROL_PATH, this reveals nothing about the user, and no block list contains it.
_SUMDB_CONTROL_PATH: Final = f"sumdb/{PUBLIC_NAME}/supported"
_TREE_HEAD_START: Final = b"go.sum database tree\n"
_TEMPORARY_REASONS: Final = ("timed out", "temporarily unavailable")  # A mirror reports its own failures with a 404.
_TAKEDOWN_WORDS: Final = re.compile(r"(?<!\S)(malware|malicious|taken down|takedown|dmca)\b", re.IGNORECASE)
MAX_CONTROL_ZIPS: Final = 3  # If this many other modules are missing too, the proxy is at fault.


class Availability(Enum):
    """The result of a probe that was not refused."""

    SERVED = auto()  # a proxy serves the zip
    ABSENT = auto()  # no proxy has it, so `go` would turn to version control or fail
    UNKNOWN = auto()  # the probe was skipped, or ended in a timeout, a server error or a failed login


@dataclass(frozen=True, slots=True)
class Controls:
    """What a working proxy should serve: the URL paths of other public `zips`, and the checksum database `sumdb`.

    `origin` is the source of the missing zip. If that is a proxy in the list, no other can pass the control for it.
    """

    zips: tuple[str, ...]
    sumdb: str
    origin: str


@dataclass(frozen=True, slots=True)
class NotServed:
    """The `reason` that a working proxy gives for lacking a zip, and whether that says that it took the zip down."""

    reason: str
    is_takedown: bool


@dataclass(slots=True)
class _ProbeMethod:
    """The HTTP method for probing one proxy. `method` is None until a probe has succeeded there."""

    method: bytes | None
    detecting: trio.Lock
    has_range: bool = True  # false once the proxy has rejected a range of a zip that it serves


class PolicyClient:
    """Probes the proxies in the GOPROXY list for zips, and classifies their refusals."""

    def __init__(self, client: ProxyClient, steps: Sequence[ProxyStep]) -> None:
        self._client = client
        self._steps = steps
        self._methods = {step.url: _ProbeMethod(None, trio.Lock()) for step in steps}

    async def probe(
        self,
        path: str,
        client_env: ClientEnvironment | None,
        *,
        corporate_only: bool,
        reads_body: bool = False,
        on_error: Callable[[UpstreamFailed], None],
    ) -> Availability:
        """Probe the GOPROXY list for the zip at `path`, in the order that `go` uses.

        With `corporate_only`, return UNKNOWN at the first proxy that is not a corporate proxy. Raises PolicyRefusal
        if a proxy refuses the version on purpose, unless `go` would continue to a proxy that serves it, or to
        `direct` or `off`. With `reads_body`, a zip counts as served only if its first byte arrives, because a captive
        portal may answer a HEAD request as a proxy would. `on_error` gets an error at which `go` would stop.
        """
        result = Availability.ABSENT
        refusal: PolicyRefusal | None = None
        for step in self._steps:
            if step.kind == "direct":
                return Availability.ABSENT if refusal else result
            if step.kind == "off" and step is not self._steps[0]:
                return result
            if step.url is None:  # GOPROXY=off, so nothing can be found out.
                return Availability.UNKNOWN
            if corporate_only and not await self._is_corporate(step.url, client_env):
                return Availability.UNKNOWN
            try:
                await self._probe_proxy(step.url, path, client_env, reads_body=reads_body)
            except NotFound:
                continue
            except UpstreamFailed as error:
                result = Availability.UNKNOWN
                refusal = await self.classify_refusal(error, step.url, client_env) or refusal
                is_malware = isinstance(refusal, MalwareRefusal)  # No later proxy may overrule that.
                if is_malware or not step.fall_through_any:
                    on_error(error)
                    break
            else:
                return Availability.SERVED
        if refusal is not None:
            raise refusal
        return result

    async def confirm_absent(self, path: str, controls: Controls) -> NotServed | Availability:
        """Probe for a public zip, which is NotServed if every proxy lacks it and one passes a control request."""
        failures: dict[ProxyStep, FailedAttempt] = {}
        proxies = itertools.takewhile(lambda step: step.url, self._steps)  # up to `direct` or `off`
        for step in proxies:
            try:
                await self._probe_proxy(str(step.url), path, None, reads_body=True)
            except UpstreamFailed as error:
                is_temporary = any(text in error.reason for text in _TEMPORARY_REASONS)
                if is_temporary or not isinstance(error, NotFound):
                    return Availability.UNKNOWN
                failures[step] = error.attempts[-1]
            else:
                return Availability.SERVED
        origins = [step for step in failures if step.redacted == controls.origin]
        for step in origins or failures:
            with suppress(UpstreamFailed):
                if await self._passes_control(str(step.url), path, failures[step].status, controls):
                    takedown = await self._find_takedown(failures)
                    return takedown or NotServed(failures[step].reason, is_takedown=False)
        return Availability.UNKNOWN

    async def _find_takedown(self, failures: Mapping[ProxyStep, FailedAttempt]) -> NotServed | None:
        for step, failure in failures.items():
            if _TAKEDOWN_WORDS.search(failure.reason) or await self._is_deliberate(str(step.url), failure.status):
                return NotServed(failure.reason, is_takedown=True)
        return None

    async def _is_deliberate(self, base: str, status: int | None) -> bool:
        """Return whether `status` is a 410 from a proxy that answers 404 for an unknown zip."""
        if status != 410:
            return False
        unknown = await self._control_request(base, ZIP_CONTROL_PATH, None)
        return unknown is not None and unknown.attempts[-1].status == 404

    async def _passes_control(self, base: str, path: str, status: int | None, controls: Controls) -> bool:
        """Return whether a proxy works, although it has answered `status` for the zip `path`. Raises UpstreamFailed.

        Another zip is the best evidence. Weaker evidence is accepted only if the node has too few zips to compare.
        """
        for other in controls.zips:
            with suppress(UpstreamFailed):
                await self._probe_proxy(base, other, None, reads_body=True)
                return True
        if await self._is_deliberate(base, status):
            return True
        has_enough_zips = len(controls.zips) >= MAX_CONTROL_ZIPS
        if has_enough_zips or base.startswith("file:"):
            return False
        go_mod = await self._read(base, f"{path.removesuffix('.zip')}.mod", ResourceKind.MOD)
        if b"module" in go_mod:  # The proxy knows the version, and lacks only its zip.
            return True
        if controls.zips:  # A tree head is the weakest evidence, which even one missing zip outweighs.
            return False
        tree_head = await self._read(base, f"sumdb/{controls.sumdb}/latest", ResourceKind.SUMDB)
        return tree_head.startswith(_TREE_HEAD_START)

    async def _read(self, base: str, path: str, kind: ResourceKind) -> bytes:
        """Return a metadata file, or nothing if the proxy lacks it. Raises UpstreamFailed."""
        sink = BytesSink()
        with suppress(NotFound):
            await self._client.fetch(base, path, kind, sink, has_fallback=True)
        return sink.getvalue()

    async def classify_refusal(
        self, error: UpstreamFailed, base: str, client_env: ClientEnvironment | None
    ) -> PolicyRefusal | None:
        """Convert `error` from the proxy at `base` to a PolicyRefusal. Return None if it is not about the version."""
        status = error.attempts[-1].status
        if status not in _POLICY_STATUSES or isinstance(error, RedirectRefused):
            return None
        if isinstance(error, MalwareNotice):
            if await self._calls_everything_malware(base, client_env):
                return None
            return MalwareRefusal(error.source, error.reason, status=status)
        if await self._accepts_other_requests(base, client_env):
            return PolicyRefusal(error.source, error.reason, status=status)
        return None

    async def _calls_everything_malware(self, base: str, client_env: ClientEnvironment | None) -> bool:
        """Return whether a harmless path gets a malware notice too. Without a response in time, the notice stands."""
        with trio.move_on_after(self._client.limits.malware_control_timeout):
            failure = await self._control_request(base, _SUMDB_CONTROL_PATH, client_env)
            return isinstance(failure, MalwareNotice)
        return False

    async def _accepts_other_requests(self, base: str, client_env: ClientEnvironment | None) -> bool:
        """Return whether the proxy responds to a control request in time, and does not deny it.

        A corporate proxy may refuse all unknown modules (an allow list) or the checksum database, but not both. If
        a public proxy refuses unknown zips, it is refusing this whole network.
        """
        with trio.move_on_after(self._client.limits.probe_timeout):
            is_corporate = await self._is_corporate(base, client_env)
            paths = [_SUMDB_CONTROL_PATH, ZIP_CONTROL_PATH] if is_corporate else [ZIP_CONTROL_PATH]
            for path in paths:
                failure = await self._control_request(base, path, client_env)
                if failure is None:
                    return True
                status = failure.attempts[-1].status
                if status is not None and status not in _DENIAL_STATUSES:
                    return True
        return False

    async def _control_request(
        self, base: str, path: str, client_env: ClientEnvironment | None
    ) -> UpstreamFailed | None:
        """Send a control request and return its error, or None if it succeeds."""
        try:
            await self._client.fetch(
                base, path, ResourceKind.SUMDB, BytesSink(), has_fallback=True, client_env=client_env
            )
        except UpstreamFailed as error:
            return error
        return None

    async def _is_corporate(self, base: str, client_env: ClientEnvironment | None) -> bool:
        """Return whether the proxy is on an internal network or is used with credentials."""
        try:
            return await self._client.sends_credentials(base, client_env) or await self._client.is_internal(base)
        except UpstreamFailed:
            return False

    async def _probe_proxy(
        self, base: str, path: str, client_env: ClientEnvironment | None, *, reads_body: bool
    ) -> None:
        """Return normally if the proxy serves the zip at `path`. Otherwise raise UpstreamFailed."""
        if base.startswith("file:"):
            if not await trio.to_thread.run_sync(os.path.isfile, file_path(base, path), abandon_on_cancel=True):
                raise UpstreamNotFound(base, "no such file")
            return
        state = self._methods[base]
        if reads_body:  # A copy keeps this probe from changing the method of the others.
            state = replace(state, method=b"GET")
        if state.method is None:  # Detection takes two requests, so only one probe does it while the others wait.
            with trio.move_on_after(self._client.limits.probe_detection_timeout) as scope:
                async with state.detecting:
                    if state.method is None:
                        scope.deadline = math.inf  # The timeout is only for the wait.
                        await self._request(state, base, path, client_env)
                        return
        await self._request(state, base, path, client_env)

    async def _request(self, state: _ProbeMethod, base: str, path: str, client_env: ClientEnvironment | None) -> None:
        """Send a probe with the method that suits the proxy, and record which one that is. Raises UpstreamFailed.

        A GET for the first byte is subject to the same rules as a download, so it is preferred. But a proxy that
        ignores Range would respond with the whole zip, so it is probed with HEAD. Only a successful HEAD is trusted,
        because many proxies do not implement the method, and the reason for a refusal is in the body. `go` sends no
        Range header, so a refusal counts only if a GET without one is refused too.
        """
        head = None
        if state.method != b"GET":
            head = await self._successful_head(state, base, path, client_env)
            if head is not None and (state.method == b"HEAD" or not head.has_ranges):
                state.method = b"HEAD"
                return
        has_range = state.has_range
        try:
            first_byte = await self._client.probe_zip(base, path, b"GET", client_env, has_range=has_range)
        except UpstreamFailed as error:
            may_be_about_range = has_range and error.attempts[-1].status in _RANGE_STATUSES
            if not may_be_about_range or isinstance(error, MalwareNotice):
                raise
            await self._client.probe_zip(base, path, b"GET", client_env, has_range=False)
            state.method, state.has_range = b"HEAD", False
            return
        if first_byte.status == 206:  # Partial Content
            state.method = b"GET"
        elif state.method != b"HEAD":  # if HEAD has worked before, its failure this time was transient
            state.method = b"GET" if head is None else b"HEAD"

    async def _successful_head(
        self, state: _ProbeMethod, base: str, path: str, client_env: ClientEnvironment | None
    ) -> ResponseHead | None:
        """Send a HEAD request and return the response, or None unless it shows that the zip exists.

        Raises Unreachable, and the errors that a GET would only repeat at the cost of another rejected login.
        """
        try:
            head = await self._client.probe_zip(base, path, b"HEAD", client_env, has_range=state.has_range)
        except (Unreachable, LoginRejected, LoginPaused):
            raise
        except UpstreamFailed:
            return None
        is_web_page = head.headers.get("content-type", "").lower().startswith("text/html")  # such as a login page
        return None if is_web_page else head
