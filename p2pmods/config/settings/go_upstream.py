"""Derive the node's upstream from GOPROXY, and decide whether it may receive the private paths that Go allows there.

GONOPROXY says which private paths `go` may send to the proxies in GOPROXY, so it means nothing without that list. A
user who moves to a corporate proxy changes both. The upstream therefore comes from the same reading of Go's settings
as the private patterns. Where it cannot follow GOPROXY, for example because the `upstream` setting fixes it, it gets
private paths only if GOPROXY starts with its proxies.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import urlsplit

from p2pmods.base.errors import UserError
from p2pmods.base.problems import Problem
from p2pmods.base.suggested_commands import suggest
from p2pmods.config.settings.self_address import FALLBACK_MARK, SelfAddresses, with_upstream
from p2pmods.config.state.setup_record import TOKEN_PATTERN, read_setup_record
from p2pmods.config.values.private_lists import GO_NAMES
from p2pmods.config.values.proxy_order import UPSTREAM, ProxyOrder, Steps, is_among
from p2pmods.go.gocmd.download_settings import DownloadSettings
from p2pmods.go.gomod.goproxy import ProxyStep, format_goproxy

if TYPE_CHECKING:
    from p2pmods.config.settings.settings import Config
    from p2pmods.config.state.setup_record import SetupRecord
    from p2pmods.config.values.values import Address
    from p2pmods.go.gocmd.settings import GoValues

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
        self.has_own_list = not config.origins["no_proxy"].startswith(("go env", "private"))
        with suppress(UserError):
            self._record = read_setup_record(config.data)
        self._chosen = set(_urls(self._read(self._record.upstream).proxies if self._record else config.upstream))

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
            named = self._proxies(saved)
        if self._is_explicit:
            # The settings in the node's environment were chosen along with it. Only Go's file changes on its own.
            is_trusted = values.saved.keys().isdisjoint(GO_NAMES) or self._is_in_order(named, steps)
            return UpstreamChoice(steps, is_trusted or self.has_own_list)
        # At startup, `go env` has the last word, because `go` may be a wrapper script.
        is_as_started = record is None and current == self._first.get("GOPROXY", "")
        if named and not is_as_started:
            steps = named
        is_trusted = self._is_in_order(named, steps) if named else is_as_started
        if current != saved:  # A GOPROXY variable overrides the file.
            is_trusted &= self._is_in_order(self._proxies(current), steps)
        return UpstreamChoice(steps, self._is_chosen(steps) if self.has_own_list else is_trusted)

    def client_permits(self, goproxy: str, values: GoValues, steps: Steps) -> bool:
        """Return whether a command with this GOPROXY may have its private paths sent to the upstream `steps`."""
        if self._is_chosen(steps) or goproxy in (values.get("GOPROXY"), values.saved.get("GOPROXY")):
            return True  # `choose` has decided.
        return self._is_in_order(self._proxies(goproxy), steps)

    def order_of(self, goproxy: str, values: GoValues, upstream: Steps, launcher: ProxyOrder | None) -> ProxyOrder:
        """Return the order of a `go` command. `launcher` is that of the `p2pmods run` that started it, if any."""
        settings = self._read(goproxy)
        is_saved = goproxy == (values.saved.get("GOPROXY") or values.default_goproxy)
        before = self._without_loops(settings.before, upstream)
        if not settings.uses_node:
            is_replaced = is_saved or not before or self._is_replaced(goproxy, before)
            return ProxyOrder((UPSTREAM,) if is_replaced else before, is_saved=is_saved)
        after = self._without_loops(settings.after, upstream)
        if launcher is not None:
            whole = (*before, *launcher.whole, *after)
            return ProxyOrder(whole, launcher.whole, launcher.is_saved and whole == launcher.whole)
        if is_saved or self._is_explicit or after == upstream:
            return ProxyOrder((*before, UPSTREAM), is_saved=is_saved)
        # In a list that `setup` once wrote, or that names the upstream anyway, the node stands for the later entries.
        is_from_setup = settings.node_entries[0].redacted.endswith(FALLBACK_MARK)
        is_strict = self._addresses().is_strict_url(settings.node_entries[0].redacted)
        if after and not is_strict and (is_from_setup or any(is_among(step, after) for step in upstream[:1])):
            return ProxyOrder((*before, *after), after)
        return ProxyOrder((*before, UPSTREAM, *(after if _urls(after) else ())))

    def exported_proxies(self, upstream: Steps, *, is_running: bool) -> Steps:
        """Return the proxies that only this process's GOPROXY environment variable lists, for saving with a project.

        A node that starts later without the variable would not know them. Usually they are returned only if they
        are the current `upstream`. With an explicit `upstream` setting, they are returned only if the node is not
        running: a user who starts a node with both has chosen to override the variable.
        """
        goproxy = self._first.get("GOPROXY", "")
        steps = self._proxies(goproxy)
        is_saved = goproxy == self._first.saved.get("GOPROXY")
        if is_saved or not steps or steps[0].kind == "off" or self.is_default(steps[0]):
            return ()
        if self._is_explicit:
            return () if is_running or not _urls(steps) or self._read(goproxy).uses_node else steps
        return steps if self._record is None and steps == upstream else ()

    def is_exported(self, goproxy: str, upstream: Steps) -> bool:
        """Return whether a command has the GOPROXY variable from which this running node took its upstream."""
        return goproxy == self._first.get("GOPROXY") and bool(self.exported_proxies(upstream, is_running=True))

    def is_default(self, step: ProxyStep) -> bool:
        """Return whether `step` is Go's default proxy, which is public."""
        return step.redacted.rstrip("/") in _urls(self._read(self._first.default_goproxy).proxies)

    def _is_replaced(self, goproxy: str, steps: Steps) -> bool:
        """Return whether the upstream was chosen to stand for a list that omits the node."""
        is_as_started = goproxy == self._first.get("GOPROXY")
        if self._is_explicit:
            return is_as_started or self.is_default(steps[0]) or not _urls(steps)
        return is_as_started and self._record is None

    def _without_loops(self, steps: Steps, upstream: Steps) -> Steps:
        return tuple(UPSTREAM if step not in upstream and self._may_lead_here(step) else step for step in steps)

    def distrust_problem(self) -> Problem:
        """Return why an upstream that is not trusted gets no private paths."""
        cause = "GOPROXY lists other proxies"
        hint = f"make the upstream in `{suggest('config')}` match GOPROXY, or set no_proxy to none if it may see them"
        if self.has_own_list:
            cause = "GOPROXY has changed, and no_proxy was set for the former proxies"
            hint = (
                f"list the proxies that may see them with `{suggest('config set upstream LIST')}`, "
                f"or run `{suggest('config unset no_proxy')}`"
            )
        return Problem(f"private modules are not requested from the node's upstream, because {cause}", hint)

    def _is_chosen(self, steps: Steps) -> bool:
        return self.has_own_list and (self._is_explicit or self._chosen.issuperset(_urls(steps)))

    def _is_in_order(self, named: Steps, steps: Steps) -> bool:
        """Return whether a path that `go` would send to `named` may go to `steps`.

        Go's default proxy is public, so what `go` sends there is no secret from the user's own choice of upstream.
        """
        allowed = _urls(named)
        if not allowed:
            return not named or self._is_explicit or not _urls(steps)
        return self.is_default(named[0]) or _urls(steps) == allowed[: len(_urls(steps))]

    def _recorded(self) -> str:
        """Return the user's GOPROXY before the setup. For an explicit upstream, Go's default does not count."""
        if self._record is None:
            return ""
        return (self._record.before or "") if self._is_explicit else self._record.upstream

    def _addresses(self) -> SelfAddresses:
        return SelfAddresses(self._listen, self._record.node if self._record else None)

    def _read(self, goproxy: str) -> DownloadSettings:
        return DownloadSettings.of({"GOPROXY": goproxy}, self._addresses().matches)

    def _proxies(self, goproxy: str) -> Steps:
        """Return the entries after this node, or all if it is not listed. There are none if they might cause a loop.

        A list that extends a strict setup includes the proxies that the setup has replaced.
        """
        settings = self._read(goproxy)
        steps = settings.after if settings.uses_node else settings.proxies
        if settings.uses_node and len(settings.proxies) > 1:
            from_node = format_goproxy((*settings.node_entries, *steps))
            replaced = format_goproxy(self._read(self._recorded()).proxies)
            expanded = self._read(with_upstream(from_node, self._addresses(), replaced))
            steps = expanded.before + expanded.after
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


def _urls(steps: Steps) -> list[str]:
    return list(dict.fromkeys(step.redacted.rstrip("/") for step in steps if step.url is not None))
