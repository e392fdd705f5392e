"""Derive the node's upstream from GOPROXY, and decide whether it may receive the private paths that Go allows there.

GONOPROXY says which private paths `go` may send to the proxies in GOPROXY, so it means nothing without that list. A
user who moves to a corporate proxy changes both. The upstream therefore comes from the same reading of Go's settings
as the private patterns. Where it cannot follow GOPROXY, for example because the `upstream` setting fixes it, it gets
private paths only if GOPROXY lists its proxies too.
"""

from __future__ import annotations

import re
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import urlsplit

from p2pmods.base.errors import MalformedData, UserError
from p2pmods.base.problems import Problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.config.private_lists import GO_NAMES
from p2pmods.config.self_address import SelfAddresses, with_upstream, without_self
from p2pmods.config.setup_record import TOKEN_PATTERN, read_setup_record
from p2pmods.go.gomod.goproxy import ProxyStep, format_goproxy, parse_goproxy

if TYPE_CHECKING:
    from p2pmods.config.settings import Config
    from p2pmods.config.setup_record import SetupRecord
    from p2pmods.config.values import Address
    from p2pmods.go.gocmd.settings import GoValues

Steps = tuple[ProxyStep, ...]

# The origins of an upstream that no setting of the node has chosen.
GO_ORIGINS: Final = ("setup record", "go env GOPROXY", "default")
_STRICT_NODE: Final = re.compile(rf"http://127\.0\.0\.1:[0-9]+/(?:{TOKEN_PATTERN}|run-[\w-]+)")


class UpstreamChoice(NamedTuple):
    """The upstream for one reading of Go's settings. It may receive private paths only if it `is_trusted`."""

    steps: Steps
    is_trusted: bool


class UpstreamChooser:
    """Chooses the upstream of a node that listens on `listen` and started with `config` and Go's `values`.

    The `no_proxy` setting chooses the private paths for one particular upstream: the one that `setup` had recorded at
    the start or, without that, the first one. They do not follow GOPROXY to other proxies.
    """

    def __init__(self, config: Config, listen: Address, values: GoValues) -> None:
        self._config = config
        self._listen = listen
        self._first = values
        self._record: SetupRecord | None = None
        self._is_explicit = config.origins["upstream"] not in GO_ORIGINS
        self._has_own_list = not config.origins["no_proxy"].startswith(("go env", "private"))
        with suppress(UserError):
            self._record = read_setup_record(config.data)
        self._chosen = _urls(_parse(self._record.upstream) if self._record else config.upstream)

    def choose(self, values: GoValues) -> UpstreamChoice:
        """Return the upstream that belongs to `values`. Blocks briefly."""
        with suppress(UserError):  # `setup` writes its record before GOPROXY, so it is as new as `values`.
            self._record = read_setup_record(self._config.data)
        record, steps, current = self._record, self._config.upstream, values.get("GOPROXY", "")
        saved = values.saved.get("GOPROXY", "")
        if record is None:
            named = self._proxies(saved if self._is_explicit else current)
        elif saved in ("", record.written):
            named = self._proxies(self._recorded() if self._is_explicit else self._recorded() or "off")
        else:
            named = self._proxies(saved, after_node=True)
        if self._is_explicit:
            # The settings in the node's environment were chosen along with it. Only Go's file changes on its own.
            is_trusted = values.saved.keys().isdisjoint(GO_NAMES) or self._permits(named, steps)
            return UpstreamChoice(steps, is_trusted or self._has_own_list)
        # At startup, `go env` has the last word, because `go` may be a wrapper script.
        is_as_started = record is None and current == self._first.get("GOPROXY", "")
        if named and not is_as_started:
            steps = named
        is_trusted = self._permits(named, steps) if named else is_as_started
        if current != saved:  # A GOPROXY variable overrides the file.
            is_trusted &= self._permits(self._proxies(current), steps)
        return UpstreamChoice(steps, self._is_chosen(steps) if self._has_own_list else is_trusted)

    def client_permits(self, goproxy: str, values: GoValues, steps: Steps) -> bool:
        """Return whether a command with this GOPROXY may have its private paths sent to the upstream `steps`."""
        if self._is_chosen(steps) or goproxy in (values.get("GOPROXY"), values.saved.get("GOPROXY")):
            return True  # `choose` has decided.
        return self._permits(self._proxies(goproxy), steps)

    def distrust_problem(self) -> Problem:
        """Return why an upstream that is not trusted gets no private paths."""
        cause = "GOPROXY lists other proxies"
        hint = f"make the upstream in `{suggest('config')}` match GOPROXY, or set no_proxy to none if it may see them"
        if self._has_own_list:
            cause = "GOPROXY has changed, and no_proxy was set for the former proxies"
            hint = (
                f"list the proxies that may see them with `{suggest('config set upstream LIST')}`, "
                f"or run `{suggest('config unset no_proxy')}`"
            )
        return Problem(f"private modules are not requested from the node's upstream, because {cause}", hint)

    def _is_chosen(self, steps: Steps) -> bool:
        return self._has_own_list and (self._is_explicit or _urls(steps) <= self._chosen)

    def _permits(self, named: Steps, steps: Steps) -> bool:
        """Return whether a path that `go` would send to `named` may go to `steps`.

        Go's default proxy is public, so what `go` sends there is no secret from the user's own choice of upstream.
        """
        allowed, default = _urls(named), _urls(_parse(self._first.default_goproxy))
        if not allowed:
            return not named or self._is_explicit or not _urls(steps)
        return named[0].redacted.rstrip("/") in default or _urls(steps) <= allowed

    def _recorded(self) -> str:
        """Return the user's GOPROXY before the setup. For an explicit upstream, Go's default does not count."""
        if self._record is None:
            return ""
        return (self._record.before or "") if self._is_explicit else self._record.upstream

    def _proxies(self, goproxy: str, *, after_node: bool = False) -> Steps:
        """Return `goproxy` without this node. It is empty if it is invalid, or if using it might cause a loop.

        A list that extends a strict setup includes the proxies that the setup has replaced.
        """
        addresses = SelfAddresses(self._listen, self._record.node if self._record else None)
        steps = _parse(goproxy)
        is_extended = len(steps) > 1
        if after_node:
            steps = _from_self(steps, addresses)
        if is_extended:
            replaced = format_goproxy(_parse(self._recorded()))
            steps = _parse(with_upstream(format_goproxy(steps), addresses, replaced))
        steps = without_self(steps, addresses)[0]
        return () if steps != self._config.upstream and any(map(self._may_lead_here, steps)) else steps

    def _may_lead_here(self, step: ProxyStep) -> bool:
        """Return whether `step` may be this server under another name, or a local node that uses this one."""
        config, url = self._config, urlsplit(step.redacted)
        ports = [self._listen.port] * (not self._listen.is_loopback)
        ports += [config.tls_listen.port] * (config.tls_cert is not None)
        return (
            url.hostname in config.allowed_hosts
            or (url.port or (443 if url.scheme == "https" else None)) in ports
            or _STRICT_NODE.fullmatch(step.url or "") is not None
        )


def _from_self(steps: Steps, addresses: SelfAddresses) -> Steps:
    """Return the entries from this node on, or all if it is not among them. `go` has tried the earlier ones."""
    own = [index for index, step in enumerate(steps) if step.url is not None and addresses.matches(step.url)]
    return steps[own[-1] :] if own else steps


@lru_cache(16)
def _parse(goproxy: str) -> Steps:
    try:
        return parse_goproxy(goproxy)
    except MalformedData:
        return ()


def _urls(steps: Steps) -> set[str]:
    return {step.redacted.rstrip("/") for step in steps if step.url is not None}
