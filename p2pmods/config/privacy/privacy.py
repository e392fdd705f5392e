"""Decide which module paths are currently private.

The name of a private module must never leak to a peer, a public proxy or the checksum database. The node cannot rely
on its startup settings for this: the user can run `go env -w` at any time, and every shell can have its own
GOPRIVATE. `Privacy` therefore combines four sources:

- The node's settings `private`, `no_proxy` and `no_sumdb`.
- Go's settings, for the lists that the node's settings leave unset. Changes take effect immediately, and
  together with the upstream that the same reading of GOPROXY names; see `go_upstream.py`.
- The patterns of the node's teams. These paths are private, but visible to the team that shares them.
- The environment of each client command.

A path that is private in a command's environment stays private after the command exits, and across restarts. Its
files are in the store or in Go's module cache by then, and background work such as fetching proofs must not reveal
its name. It counts as public, until the next restart, only once it is requested while no running command treats it as
private. If the client's own patterns are unknown, its request lifts only patterns such as `*`, which would otherwise
stop its public downloads. A later GONOPROXY that leaves a path out lets it reach the proxies again, but no one else.

One command's patterns must not fail another. While the node serves a command whose patterns it knows, only those
patterns and the node's own decide whether the request is forwarded, as `go` alone would send it. What the node does
on its own initiative, namely asking peers and looking up checksums, still respects the other commands' patterns,
except those such as `*`. Nor does GONOSUMDB=* hide a module that is verified, that `go` has a checksum record of,
or that a proxy has served as public.

GOSUMDB=off makes no path private, but *unchecked*: it is kept from the checksum database, and from peers, which
would look it up. That applies to the work for a command or a project that has the setting, and to all other work
while Go's own settings have it. The paths that such work uses stay unchecked; see `unchecked_paths.py`. Toolchains
and paths that have a verified version are exempt, because the database knows them. A path is also unchecked while
a proxy before the upstream may have it, and stays so if that proxy serves it; see `proxy_order.py`.

A path is *withheld* if no pattern matches it, but a project suggests that it is private; see
`builds/projects/review/path_review.py`. The node sends it nowhere unless a client requests it. The reference page on
projects has a table of who may hear of a private, an unchecked and a withheld path.

When in doubt, everything is private: if the saved lists are unreadable or too numerous, they are replaced by `*`.
"""

from __future__ import annotations

import threading
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple

import structlog

from p2pmods.base.concurrency.request_context import current_context, using_context
from p2pmods.base.errors import StoreError
from p2pmods.config.privacy.path_evidence import PathEvidence
from p2pmods.config.privacy.route import Route
from p2pmods.config.privacy.saved_lists import parse_lists, read_saved_lists
from p2pmods.config.privacy.suspected_paths import GoSumState, SuspectedPaths
from p2pmods.config.privacy.team_paths import SharedPaths
from p2pmods.config.privacy.unchecked_paths import UncheckedPaths, read_saved_paths
from p2pmods.config.settings.go_upstream import UpstreamChooser
from p2pmods.config.state.declared_files import DeclaredFile
from p2pmods.config.state.state_file import StateFile
from p2pmods.config.values.pattern_normalization import EMPTY_VALUES
from p2pmods.config.values.private_lists import (
    EVERYTHING,
    KEYS,
    PrivateLists,
    go_env_problems,
    has_sumdb_mark,
    lists_from_go_env,
    orders_of,
    sumdb_mark,
)
from p2pmods.config.values.proxy_order import OFF, UPSTREAM, ProxyOrder, Steps, before_upstream, expand, followable
from p2pmods.config.values.team_patterns import subtract_patterns
from p2pmods.go.gomod.paths import is_toolchain
from p2pmods.go.gomod.patterns import Patterns

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from contextlib import AbstractContextManager
    from pathlib import Path

    from p2pmods.base.reports.status import PrivacyReport
    from p2pmods.config.settings.go_upstream import UpstreamChoice
    from p2pmods.config.settings.settings import Config
    from p2pmods.config.values.values import Address, SwarmSetting
    from p2pmods.go.gocmd.settings import GoSettings, GoValues
    from p2pmods.go.gomod.patterns import PathMatcher

MAX_REMEMBERED_LISTS: Final = 1000  # distinct saved lists; beyond this, every path is treated as private
MAX_REQUESTED_PATHS: Final = 100_000  # paths remembered as public again; beyond this, all are forgotten
MAX_PUBLIC_PATHS: Final = 100_000  # paths known to be public; beyond this, no more are recorded
# This is saved beside a `*` that replaces lost lists, to tell it from a user's own. It matches no path.
_LOSS_MARK: Final = PrivateLists(no_sumdb=Patterns("patterns=lost"))

log = structlog.get_logger()


class PrivacyDecision(NamedTuple):
    """Whose patterns govern one request for the module `path`, and its prefixes, in addition to the node's own.

    `command_lists` take the place of other commands' lists, whereas `project_lists` only add restrictions. The node's
    own patterns are read at each question, because `go env -w` must also affect a request that has started.
    """

    path: str = ""
    command_lists: Sequence[PrivateLists] | None = None
    project_lists: Sequence[PrivateLists] = ()
    answers: object = None  # where a command may send the path, if that differs from other clients
    is_allowed: bool = True  # see `Privacy.for_project`
    is_sumdb_off: bool | None = None  # whether the command or project has GOSUMDB=off; None leaves it to the node
    is_download: bool = False  # whether a client without a pattern for the path wants its go.mod or zip
    lookup_rule: Callable[[str], bool] | None = None  # see `Privacy.forwarding_lookup`
    proxies: Steps = ()  # the GOPROXY entries to follow, unless they are just the upstream
    order: ProxyOrder | None = None  # the command's, for the prefetches that its request starts
    go_sum: GoSumState = GoSumState.UNREMARKABLE
    suspects: PathMatcher | None = None  # the paths that the command's project points to

    @property
    def sharing_key(self) -> object:
        return (self.answers, self.proxies) if self.proxies else self.answers

    def suspects_path(self, path: str) -> bool:
        """This applies to every path, because the request for a prefix makes the node search for the whole import."""
        return self.go_sum is GoSumState.UNREAD or (self.suspects is not None and self.suspects.matches(path))

    def following(self, proxies: Steps, upstream: Steps) -> PrivacyDecision:
        return self._replace(proxies=() if expand(proxies, upstream) == upstream else proxies)


_NO_PATTERNS: Final = PrivacyDecision()


class _Reading(NamedTuple):
    """Everything that follows from the `readings` of Go's settings. It is replaced as a whole."""

    readings: Sequence[GoValues]
    lists: tuple[PrivateLists, ...]  # the current ones first
    upstream: UpstreamChoice
    is_sumdb_off: bool
    order: ProxyOrder  # that of a command with the saved GOPROXY

    def sends_private_path(self, path: str, url: str) -> bool:
        """Return whether these settings call `path` private, and still send it to the proxy at `url`."""
        steps, is_trusted = self.upstream
        is_for_proxies = self.lists[0].hides(path) and not self.lists[0].no_proxy.matches(path)
        return is_for_proxies and is_trusted and any(step.url == url for step in steps)


class Privacy:
    """The current privacy rules, which must be consulted before any module path leaves this machine.

    Each recipient has its own question: `may_tell_peers`, `may_ask_proxy` and `may_ask_sumdb`. For the paths in
    `shared`, every answer is no, except that a proxy may be asked if Go's settings call a path private and still
    send it to that proxy. `private` matches the paths in the `private` list.

    Callers ask in order to choose a route. The clients ask again as they send; see the `clearance.py` next to each.
    """

    def __init__(
        self,
        config: Config,
        go: GoSettings,
        sessions: Callable[[], Iterable[PrivateLists]] = tuple,
        *,
        listen: Address | None = None,
        is_verified: Callable[[str], bool] = lambda _path: False,
    ) -> None:
        """`sessions` returns the lists of the running commands. `listen` is the address of a running node.

        `is_verified` returns whether the cache has a verified version of a path. It may raise StoreError.
        """
        self._sessions = sessions
        self._is_verified = is_verified
        self._go = go
        self._is_running = listen is not None
        self._from_go = tuple(key for key in KEYS if config.origins[key].startswith("go env"))
        self._explicit_keys = frozenset(KEYS[1:]).difference(
            self._from_go, (key for key in KEYS if config.origins[key] == "private")
        )
        self._settings = PrivateLists(config.private, config.no_proxy, config.no_sumdb)
        self._follows_gosumdb = config.origins["sumdb"].startswith(("go env", "default"))
        self.unchecked = UncheckedPaths(config.data)
        self.withheld = UncheckedPaths(config.data, DeclaredFile.WITHHELD)
        self._firmly_withheld = UncheckedPaths(config.data, DeclaredFile.FIRMLY_WITHHELD)
        self.suspected = SuspectedPaths(config.data, self._has_evidence, self.has_default_upstream)
        self.evidence = PathEvidence(self.withheld, self.suspected.saved)
        self._file = StateFile(config.data, DeclaredFile.PRIVATE)
        self._remembered = self._file.load(parse_lists) or ()  # the lists of all commands seen so far
        if self._file.damage is not None:
            self._remembered += (EVERYTHING,) if self._file.is_held else (EVERYTHING, _LOSS_MARK)
        path_sets = self.unchecked, self.withheld, self._firmly_withheld, self.suspected.saved
        self.files = self._file, *(paths.file for paths in path_sets)
        for file in self.files if self._is_running else ():
            file.log_damage()
        readings = go.current()
        self._upstream = UpstreamChooser(config, listen or config.listen, readings[0])
        # `go` may be a wrapper script that reports settings that differ from Go's env files.
        self._startup_lists = () if self._merge_go_values(readings[0]) == self._settings else (self._settings,)
        self._reading = self._read(readings)
        self._former_reading = self._reading  # the last one that had another upstream
        # The remembered lists and the node's own, ordered by when they were last in use.
        self._history = (*self._remembered, self._reading.lists[0])
        self._history_lock = threading.Lock()  # for changes; never held during disk I/O
        self._requested: set[str] = set()  # the paths that the remembered lists no longer hide; see `record_request`
        self._public: set[str] = set()  # the paths that a pattern such as `*` does not hide; see `_is_exempt`
        self._not_exempt: set[str] = set()  # the paths that have been hidden because they were not in `_public`
        self._revealed_count = 0  # how many of those have entered `_public` since
        self.shared = SharedPaths()  # the paths shared by this node's teams; `set_shared` replaces it
        self.private: PathMatcher = _Matcher(partial(self._is_listed, "private"))

    def with_order(
        self, private: Sequence[PrivateLists], goproxy: str, *, is_go: bool = True, is_launched: bool = False
    ) -> tuple[PrivateLists, ...]:
        """Return a command's lists with the order of its effective `goproxy`, unless that changes nothing.

        Only `go` tries the entries before the node by itself. If it `is_launched`, `private` has the order of `run`.
        """
        reading = self._current()
        launcher = next(iter(orders_of(private)), reading.order) if is_launched else None
        order = reading.order
        if goproxy:
            order = self._upstream.order_of(goproxy, reading.readings[0], reading.upstream.steps, launcher)
        patterns = tuple(lists for lists in private if lists.order is None)
        if order.whole == reading.order.whole == (UPSTREAM,):
            return patterns
        return (*patterns, PrivateLists(order=order if is_go else replace(order, untried=order.whole)))

    def with_lasting_order(self, private: Sequence[PrivateLists]) -> tuple[PrivateLists, ...]:
        """Return the lists to confirm for a project, with the proxies that only this process's environment names."""
        steps = self._upstream.exported_proxies(self.upstream(), is_running=self._is_running)
        if not steps or any(order.whole != (UPSTREAM,) for order in orders_of(private)):
            return tuple(private)
        return (*(lists for lists in private if lists.order is None), PrivateLists(order=ProxyOrder(steps)))

    def is_exported(self, goproxy: str) -> bool:
        return self._upstream.is_exported(goproxy, self.upstream())

    def project_proxies(self, project_lists: Iterable[PrivateLists]) -> Steps:
        """Return the GOPROXY entries that background work follows for a project."""
        reading, orders = self._current(), orders_of(project_lists)
        return followable(orders, reading.order.whole + reading.upstream.steps) if orders else reading.order.whole

    def is_unfollowable(self, project_lists: Iterable[PrivateLists]) -> bool:
        """Return whether background work has to stop in a project's GOPROXY before it has tried all the proxies."""
        steps = self.project_proxies(project_lists)
        return steps[-1] is OFF or steps[0].url is None

    def may_be_on_earlier_proxy(self, project_lists: Iterable[PrivateLists], path: str) -> bool:
        """Return whether `path` may be a private one that only the order of GOPROXY protects."""
        return self.has_earlier_proxy(project_lists) and not (self.owner(path) or self._is_known_to_sumdb(path))

    def has_earlier_proxy(self, project_lists: Iterable[PrivateLists]) -> bool:
        """Return whether `go` tries another entry of GOPROXY before the upstream."""
        return bool(before_upstream(self.project_proxies(project_lists), self.upstream()))

    def serving(
        self,
        path: str,
        client_lists: Sequence[PrivateLists] | None,
        launcher_lists: Sequence[PrivateLists] = (),
        go_sum: GoSumState = GoSumState.UNREMARKABLE,
        suspects: PathMatcher | None = None,
        *,
        is_download: bool = False,
    ) -> AbstractContextManager[None]:
        """Return a context in which the node serves a request for `path` by a command that has `client_lists`.

        It changes the answers only for `path` and its prefixes. A client whose lists are unknown (None) only gets
        GOSUMDB=off if a running command has it, because it may be that command. Under `run`, it also gets the order
        in `launcher_lists`.
        """
        is_sumdb_off = has_sumdb_mark(self._sessions() if client_lists is None else client_lists)
        orders = orders_of(launcher_lists if client_lists is None else client_lists)
        if client_lists is None and not (is_sumdb_off or orders):
            return downloading(path) if is_download else nullcontext()
        decision = PrivacyDecision(
            path, client_lists, is_sumdb_off=is_sumdb_off, go_sum=go_sum, suspects=suspects, is_download=is_download
        )
        if any(lists.hides(path) for lists in self._remembered):
            decision = decision._replace(answers=self._changed_answers(decision))
        if is_sumdb_off != self._is_sumdb_off(_NO_PATTERNS):
            decision = decision._replace(answers=(decision.answers, is_sumdb_off))
        for order in orders:
            decision = decision._replace(order=order).following(order.untried, self.upstream())
        if client_lists is not None and not (decision.proxies or self._hides(client_lists, path)):
            self.suspected.record_need(path)
        return _applying(decision)

    def prefetching(self, path: str) -> AbstractContextManager[None]:
        """Return a context that extends the served command's GOSUMDB=off and whole GOPROXY list to `path`."""
        served = current_decision()
        order = served.order or self._current().order
        if not served.is_sumdb_off and order.whole == (UPSTREAM,):
            if served.command_lists is not None and self.may_prefetch(path):
                self.suspected.record_need(path)
            return nullcontext()
        decision = PrivacyDecision(
            path, answers=served.answers, is_sumdb_off=served.is_sumdb_off or None, order=order
        )
        return _applying(decision.following(order.whole, self.upstream()))

    def forwarding_lookup(self, path: str, rule: Callable[[str], bool]) -> AbstractContextManager[None]:
        """Return a context for a client's own lookup of `path`, in which `rule` replaces `may_ask_sumdb`."""
        decision = _decision_for(path)
        return _applying(decision._replace(path=path, lookup_rule=rule, answers=(decision.answers, rule)))

    def for_project(self, project_lists: Iterable[PrivateLists], path: str) -> PrivacyDecision:
        """Return the decision for background work on `path` on behalf of a project that has `project_lists`.

        A command in another project may have overruled those lists. The work is then not allowed, because the node
        would later verify and share the downloaded files as public ones.
        """
        hiding = tuple(lists for lists in project_lists if lists.is_mark or lists.hides(path))
        proxies = self.project_proxies(hiding)
        if not hiding and proxies == (UPSTREAM,):
            return _NO_PATTERNS
        decision = PrivacyDecision(path, project_lists=hiding, is_sumdb_off=has_sumdb_mark(hiding) or None)
        is_allowed = all(lists.order for lists in hiding) or self._changed_answers(decision) is None
        return decision._replace(is_allowed=is_allowed).following(proxies, self.upstream())

    def counts_as_public(self, path: str) -> bool:
        """Return whether `path` is in none of the lists, so that it gets all the checks of a public module.

        A team's policy cannot change that without the user's consent.
        """
        decision = _decision_for(path)
        commands = self._client_lists_for(path) if decision.command_lists is None else decision.command_lists
        return not self._hides(chain(decision.project_lists, commands), path)

    def may_tell_peers(self, path: str) -> bool:
        """Return whether anyone may learn `path`. If not, the team that shares it still may; see `owner`."""
        return self.may_prefetch(path) and not self.is_unchecked(path)

    def may_tell_public_swarm(self, path: str) -> bool:
        """Like `may_tell_peers`, but also leave out a path that is only suspected; see `suspected_paths.py`."""
        if not self.may_tell_peers(path):
            return False
        decision = _decision_for(path)
        if decision.go_sum is GoSumState.LACKS_HASH and self._would_go_look_up(path):
            return True
        was_private = path in self._requested and any(lists.narrowed().hides(path) for lists in self._remembered)
        has_doubt = was_private or current_decision().suspects_path(path)
        return self.suspected.allows(path, has_other_doubt=has_doubt, has_own_proxies=bool(decision.proxies))

    def is_only_suspected(self, path: str) -> bool:
        return not self.may_tell_public_swarm(path) and self.may_tell_peers(path)

    def may_prefetch(self, path: str) -> bool:
        """Return whether `path` counts as public for all commands, is not withheld, and no team's policy hides it."""
        if self.is_withheld(path):
            return False
        client_lists = chain(_decision_for(path).project_lists, self._client_lists_for(path))
        return not self._hides(client_lists, path) and not self.shared.is_proposed(path)

    def may_guess(self, path: str) -> bool:
        """Like `may_prefetch`, but leave out a path that only other settings than the command's have protected."""
        return self.may_prefetch(path) if self._skips_sumdb(_decision_for(path)) else self.may_tell_peers(path)

    def may_ask_proxy(self, path: str) -> bool:
        """Return whether `path` may be sent to the proxies in GOPROXY."""
        return self.route(path).uses_proxies

    def may_send_to_proxy(self, path: str, url: str) -> bool:
        """Return whether `path` may be sent to the proxy at `url`.

        A request keeps its proxies when GOPROXY changes, unless its path has become private since they were chosen.
        """
        route = self.route(path)
        if any(step.url == url for step in route.steps):
            return route.uses_proxies
        return self.counts_as_public(path) or self._former_reading.sends_private_path(path, url)

    def route(self, path: str) -> Route:
        """Return where to request `path`. Use no other upstream for the request, since the settings may change."""
        route, decision = self._upstream_route(path), _decision_for(path)
        if not decision.proxies or (self._upstream.has_own_list and self._hides((), path)):
            return route
        if route.uses_proxies:
            return route._replace(own=expand(decision.proxies, route.upstream))
        # What keeps the path from the upstream says nothing about the proxies that the command has named itself.
        hiding = [lists for lists in decision.command_lists or () if lists.hides(path)]
        is_for_proxies = route.problem or (hiding and not any(lists.no_proxy.matches(path) for lists in hiding))
        named = tuple(step for step in decision.proxies if step != UPSTREAM)
        return Route(route.upstream, uses_proxies=True, own=named) if is_for_proxies and named else route

    def _upstream_route(self, path: str) -> Route:
        reading = self._current()
        steps, is_trusted = reading.upstream
        decision = _decision_for(path)
        commands = decision.command_lists
        project_forbids_proxies = any(lists.no_proxy.matches(path) for lists in decision.project_lists)
        if project_forbids_proxies or self._is_listed("no_proxy", path, reading, only=commands):
            return Route(steps, uses_proxies=False)
        if commands is None:
            # Work that a command has started can outlive it, so the last one that hid the path counts too.
            last = [lists for lists in self._history if lists.hides(path) and path not in self._requested][-1:]
            commands = (*self._sessions(), *last)
        if (not is_trusted and any(lists.hides(path) for lists in reading.lists)) or any(
            lists.hides(path) and not self._upstream.client_permits(lists.goproxy, reading.readings[0], steps)
            for lists in commands
        ):
            return Route(steps, uses_proxies=False, problem=self._upstream.distrust_problem())
        return Route(steps, uses_proxies=True)

    def upstream(self) -> Steps:
        """Return the current upstream. To request a module path, use `route`."""
        return self._current().upstream.steps

    def has_default_upstream(self) -> bool:
        """Return whether the upstream has no proxy but Go's default one, which serves no private module."""
        proxies = [step for step in self.upstream() if step.url is not None]
        return bool(proxies) and all(map(self._upstream.is_default, proxies))

    def may_ask_sumdb(self, path: str) -> bool:
        """Return whether `path` may be sent to the checksum database. `go` looks up a toolchain in any case."""
        if any(lists.no_sumdb.matches(path) for lists in _decision_for(path).project_lists):
            return False
        return self.may_forward_remote_lookup(path) and not self.is_unchecked(path)

    def may_send_lookup(self, path: str) -> bool:
        """Return whether the calling task may look up `path`, for the node itself or in `forwarding_lookup`."""
        rule = _decision_for(path).lookup_rule or self.may_ask_sumdb
        return rule(path)

    def may_forward_remote_lookup(self, path: str) -> bool:
        """Return whether a remote client's lookup may be sent. The request shows that its GOSUMDB is not off."""
        return is_toolchain(path) or not self._is_listed("no_sumdb", path)

    def may_forward_lookup(self, path: str) -> bool:
        """Return whether a lookup that a local client has requested may be sent to the checksum database.

        Even if the client's patterns are unknown, the request shows that it has no pattern such as `*`.
        """
        commands = _decision_for(path).command_lists
        if commands is None:
            commands = [lists.narrowed() for lists in self._sessions()]
        return is_toolchain(path) or not self._is_listed("no_sumdb", path, only=commands)

    def private_for_client(self, client_lists: Sequence[PrivateLists]) -> PathMatcher:
        """Return a matcher for the paths that are private for a client whose environment has `client_lists`.

        Unlike `may_tell_peers`, this ignores the lists of other commands, whether they are running or have exited.
        """
        return _Matcher(partial(self._hides, client_lists))

    def owner(self, path: str) -> SwarmSetting | None:
        """Return the team that shares `path`, as `SharedPaths.owner` does.

        Returns None while a command is running whose explicit `private` setting matches the path, and during
        the work for a project with such a setting.
        """
        owner = self.shared.owner(path)
        if owner is None or any(lists.is_explicit and lists.private.matches(path) for lists in self._sessions()):
            return None
        return None if any(lists.is_explicit for lists in _decision_for(path).project_lists) else owner

    def record_request(self, path: str, has_known_patterns: bool = True) -> None:
        """Record that a command requested `path`. It stops being private if only an exited command made it so.

        A command without `has_known_patterns` may have the same patterns as any earlier one.
        """
        if path in self._requested or not (hiding := [lists for lists in self._remembered if lists.hides(path)]):
            return
        if not has_known_patterns and any(lists.narrowed().hides(path) for lists in hiding):
            return
        if not any(lists.hides(path) for lists in (*self._current_node_lists(), *self._sessions())):
            if len(self._requested) >= MAX_REQUESTED_PATHS:
                self._requested = set()
            self._requested.add(path)

    def record_lookup(self, path: str) -> None:
        """Record that the command being served needs a hash that its go.sum lacks, so that `go` would look it up."""
        if self.unchecked.matches(path) and self._would_go_look_up(path):
            self.unchecked.release([path])

    def _would_go_look_up(self, path: str) -> bool:
        decision = _decision_for(path)
        is_sumdb_on = decision.is_sumdb_off is False and not self._skips_sumdb(decision)
        return is_sumdb_on and not self.is_firmly_withheld(path) and self.may_forward_lookup(path)

    def record_verified(self, path: str) -> None:
        """Record that the checksum database has a version of `path`, which ends all doubts. Patterns still apply."""
        self.evidence.record_public([path])
        self.unchecked.release([path])

    def is_unchecked(self, path: str) -> bool:
        """Return whether GOSUMDB=off or a doubt keeps `path` from the checksum database and from peers."""
        applies = self._skips_sumdb(_decision_for(path)) or self.unchecked.matches(path)
        return (applies and not self._is_known_to_sumdb(path)) or self.is_withheld(path)

    def is_withheld(self, path: str) -> bool:
        """Return whether `path` may be private although no pattern says so. A command's own request is exempt."""
        is_doubtful = self.withheld.matches(path) and not _decision_for(path).is_download
        has_doubt = is_doubtful or self.is_firmly_withheld(path)
        if not has_doubt or _decision_for(path).command_lists is not None:
            return False
        return not self.is_named(path) and not self._is_known_to_sumdb(path)

    def is_firmly_withheld(self, path: str) -> bool:
        """Return whether `go` has cloned `path` or a project calls it private, and no evidence says otherwise."""
        return (
            self._firmly_withheld.matches(path) and self.unchecked.matches(path) and not self._is_known_to_sumdb(path)
        )

    def withhold_firmly(self, paths: set[str]) -> None:
        """Withhold paths even after a confirmation, or once their clones are gone. Blocks."""
        self._firmly_withheld.add(paths)
        self.remember_unchecked(paths)

    def withhold_from_older_releases(self, paths: set[str]) -> None:
        """Make an older release withhold mentioned `paths` firmly, because its search may miss them. Blocks."""
        self._firmly_withheld.list_for_older_releases(paths)
        self.unchecked.list_for_older_releases(paths)

    def is_named(self, path: str) -> bool:
        """Return whether a pattern decides about `path`. An earlier command's `*` says nothing about it."""
        return self._hides((lists.narrowed() for lists in self._client_lists_for(path)), path)

    def is_known_public(self, path: str) -> bool:
        return self.evidence.shows_public(path) and not self.is_firmly_withheld(path)

    def withhold(self, paths: Iterable[str]) -> None:
        """Save `paths` as withheld, unless they are known to be public. Blocks."""
        self.withheld.add(path for path in paths if not self.is_known_public(path))
        self.withheld.save_releases()

    def is_newly_unchecked(self, path: str) -> bool:
        """Return whether the calling task must pass `path` to `remember_unchecked` before it caches a file."""
        is_new = self._skips_sumdb(_decision_for(path)) and not self.unchecked.has(path)
        return is_new and not self._is_known_to_sumdb(path)

    def remember_unchecked(self, paths: Iterable[str]) -> None:
        """Save paths that are used with GOSUMDB=off, so that later work does not look them up. Blocks."""
        self.unchecked.add([path for path in set(paths) if not self._is_known_to_sumdb(path)])

    def record_download(self, path: str) -> None:
        """Record that a proxy has served a file of `path` for the request that the calling task handles."""
        if _decision_for(path).command_lists is not None and not self._hides(
            map(PrivateLists.narrowed, self._remembered), path
        ):
            was_withheld = self.is_firmly_withheld(path)
            self._firmly_withheld.release([path])
            decision = _decision_for(path)
            is_from_public_proxy = self.has_default_upstream() and not decision.proxies
            if is_from_public_proxy and not self._skips_sumdb(decision):
                self.evidence.record_public([path])
                self.unchecked.release([path] if was_withheld else [])
        if _decision_for(path).command_lists is not None and self.may_tell_peers(path):
            self._record_public(path)

    def reveal_recorded(self, paths: Iterable[str], has_record: Callable[[str], bool]) -> None:
        """Stop an earlier GONOSUMDB=* from hiding those of `paths` that have a record of the checksum database.

        `go` saves such records when it downloads without the node. Blocks if `has_record` does.
        """
        if not self._has_broad_patterns():
            return
        for path in paths:
            is_hidden_by_commands = not self._hides((), path) and not self.may_ask_sumdb(path)
            if is_hidden_by_commands and has_record(path):
                self._record_public(path)

    def set_shared(self, shared: SharedPaths) -> None:
        """Replace the shared paths. Blocks.

        A path that no team shares any longer stays private like a path of an exited command, because its files are
        still cached.
        """
        unshared = subtract_patterns(Patterns(self.shared.patterns()), Patterns(shared.patterns()))
        if unshared:
            self.remember([PrivateLists(unshared, unshared, unshared)])
        self.shared = shared

    def remember(self, client_lists: Sequence[PrivateLists]) -> None:
        """Save the private lists of a running command, so that they outlive it and survive a restart. Blocks."""
        client_lists = [lists for lists in client_lists if not lists.is_mark]
        with self._file.lock:
            self._move_to_end(client_lists)
            client_lists = [replace(lists, goproxy="") for lists in client_lists]
            new = tuple(lists for lists in client_lists if lists not in self._remembered)
            if new:
                combined = (*self._remembered, *new)
                self._remembered = combined if len(combined) <= MAX_REMEMBERED_LISTS else (EVERYTHING,)
            self._requested -= {
                path for path in self._requested.copy() if any(lists.hides(path) for lists in client_lists)
            }
            if new:
                has_stand_in = self._file.is_held and len(self._remembered) > 1  # That `*` must end with the hold.
                lasting = (lists for lists in self._remembered if not (has_stand_in and lists is EVERYTHING))
                self._file.save([lists.to_json() for lists in lasting])

    def merge(self, data: Path) -> None:
        """Add the restrictions that a node has saved in the data directory `data`. Blocks. Raises BrokenFile."""
        self.remember([lists for lists in read_saved_lists(data) if lists not in self._remembered])
        self.remember_unchecked(read_saved_paths(data, DeclaredFile.UNCHECKED))
        self._firmly_withheld.add(read_saved_paths(data, DeclaredFile.FIRMLY_WITHHELD))
        self.withhold(read_saved_paths(data, DeclaredFile.WITHHELD))
        self.suspected.add(read_saved_paths(data, DeclaredFile.SUSPECTED))

    @property
    def state(self) -> tuple[object, ...]:
        """A value that changes whenever the set of private paths may have changed."""
        versions = self.unchecked.version, self.withheld.version, self.suspected.saved.version
        counts = len(self._requested), self._revealed_count, versions
        return self._current_node_lists(), self._remembered, counts, self.shared, self._is_sumdb_off(_NO_PATTERNS)

    def to_json(self) -> PrivacyReport:
        """Return the status report: effective patterns, patterns only from clients, and invalid Go patterns."""
        readings, node_lists, upstream, *_ = self._current()
        problems = list(go_env_problems(readings[0])) if self._from_go else []
        problems += [str(damage) for file in self.files if (damage := file.damage)]
        if self._file.damage is None and _LOSS_MARK in self._remembered and EVERYTHING in self._remembered:
            problems.append(
                "saved private patterns were lost, so new modules count as private until a command requests them"
                "\nhint: list your private modules with `go env -w GOPRIVATE=...`, then stop the node and replace "
                f"the contents of {self._file.path} with `[]`"
            )
        if not upstream.is_trusted and subtract_patterns(node_lists[0].private, node_lists[0].no_proxy):
            problems.append(str(self._upstream.distrust_problem()))
        remembered = dict.fromkeys(str(lists.private) for lists in self._remembered)
        go_private = lists_from_go_env({"GOPRIVATE": readings[0].get("GOPRIVATE", "")}).private
        return {
            "patterns": str(node_lists[0].private),
            "shells": [text for text in remembered if text and text != str(node_lists[0].private)],
            "problems": problems,
            "unlisted": "" if self._from_go else str(subtract_patterns(go_private, self._settings.private)),
        }

    def _changed_answers(self, decision: PrivacyDecision) -> tuple[object, ...] | None:
        """Return the answers to all questions about the decision's path, or None if it changes none of them."""
        questions = self.counts_as_public, self.may_tell_peers, self.may_ask_proxy, self.may_ask_sumdb, self.owner
        without = tuple(bool(question(decision.path)) for question in questions)
        with _applying(decision):
            answers = tuple(bool(question(decision.path)) for question in questions)
        return None if answers == without else answers

    def _skips_sumdb(self, decision: PrivacyDecision) -> bool:
        earlier = before_upstream(decision.proxies, self.upstream()) if decision.proxies else ()
        may_be_private = bool(earlier) and not self._upstream.is_default(earlier[0])
        return may_be_private or self._is_sumdb_off(decision)

    def _is_sumdb_off(self, decision: PrivacyDecision) -> bool:
        if decision.is_sumdb_off is not None:
            return decision.is_sumdb_off
        return self._follows_gosumdb and self._current().is_sumdb_off

    def _is_known_to_sumdb(self, path: str) -> bool:
        with suppress(StoreError):
            return is_toolchain(path) or self._is_verified(path)
        return False

    def _has_evidence(self, path: str) -> bool:
        return self.is_known_public(path) or self._is_known_to_sumdb(path)

    def _hides(self, client_lists: Iterable[PrivateLists], path: str) -> bool:
        all_lists = chain(self._current_node_lists(), client_lists)
        return self.shared.matches(path) or any(lists.hides(path) for lists in all_lists)

    def _is_listed(
        self, key: str, path: str, reading: _Reading | None = None, *, only: Sequence[PrivateLists] | None = None
    ) -> bool:
        """Return whether `path` is in the list `key`. If `only` is given, no other command's lists count."""
        node_lists = (reading or self._current()).lists
        if any(getattr(lists, key).matches(path) for lists in node_lists):
            return True
        is_private = any(lists.private.matches(path) for lists in node_lists)
        is_shared = self.shared.matches(path)
        if (is_private or is_shared) and key in self._explicit_keys:
            return False  # The user has set this list, and so has chosen the private paths that it omits.
        # If GONOPROXY omits a path that GOPRIVATE matches, a corporate proxy serves it.
        has_corporate_proxy = is_private and key == "no_proxy"
        if is_shared and not has_corporate_proxy:
            return True
        if only is not None:
            return any(getattr(lists, key).matches(path) for lists in only)
        return self._is_listed_by_any_command(key, path)

    def _is_listed_by_any_command(self, key: str, path: str) -> bool:
        """A running command always counts. One that has exited counts unless later settings release the path."""
        if not any(getattr(lists, key).matches(path) for lists in self._client_lists_for(path)):
            return False
        if any(getattr(lists, key).matches(path) for lists in self._sessions()):
            return True
        return not self._is_released(key, path)

    def _is_released(self, key: str, path: str) -> bool:
        """Return whether the latest settings that call `path` private leave it out of the list `key` on purpose.

        Background work queries the checksum database, so there only GONOSUMDB=none counts. A list that merely omits
        the path may belong to a command that has never heard of it, such as one with GONOPROXY=*.
        """
        for lists in reversed(self._history):
            patterns: Patterns = getattr(lists, key)
            if patterns.matches(path):
                return False
            if lists.hides(path) and (patterns.text if key == "no_proxy" else patterns.text in EMPTY_VALUES):
                return True
        return False

    def _move_to_end(self, latest: Sequence[PrivateLists]) -> None:
        with self._history_lock:
            earlier = (lists for lists in self._history if lists not in latest)
            self._history = (*earlier, *latest)[-MAX_REMEMBERED_LISTS:]

    def _client_lists_for(self, path: str) -> Iterable[PrivateLists]:
        """Return the commands' lists that restrict what the node does with `path` on its own initiative."""
        commands = self._sessions() if path in self._requested else self._remembered
        own = _decision_for(path).command_lists
        if own is not None:
            return (*own, *(lists.narrowed() for lists in commands))
        return (lists.narrowed() if self._is_exempt(path, lists) else lists for lists in commands)

    def _is_exempt(self, path: str, lists: PrivateLists) -> bool:
        """Return whether `path` is known to be public, so that patterns such as `*` in `lists` do not hide it.

        The lists must keep it from the checksum database. Otherwise their command may be the reason why a private
        database lists it.
        """
        replaces_lost_lists = lists is EVERYTHING
        if replaces_lost_lists or not lists.no_sumdb.matches(path):
            return False
        with suppress(StoreError):
            if path not in self._public and self._has_broad_patterns() and self._is_verified(path):
                self._record_public(path)
        if path not in self._public and len(self._not_exempt) < MAX_PUBLIC_PATHS:
            self._not_exempt.add(path)
        return path in self._public

    def _has_broad_patterns(self) -> bool:
        return any(lists.no_sumdb.text != lists.narrowed().no_sumdb.text for lists in self._remembered)

    def _record_public(self, path: str) -> None:
        if path not in self._public and len(self._public) < MAX_PUBLIC_PATHS:
            self._public.add(path)
            if path in self._not_exempt:
                self._revealed_count += 1

    def _current_node_lists(self) -> tuple[PrivateLists, ...]:
        return self._current().lists if self._from_go else self._reading.lists

    def _current(self) -> _Reading:
        reading, readings = self._reading, self._go.current()
        if readings is not reading.readings:
            before, reading = reading, self._read(readings)
            if reading.lists[0] != before.lists[0]:
                log.info("private patterns changed in Go's settings", private=str(reading.lists[0].private) or "none")
                self._move_to_end(reading.lists[:1])
            if reading.upstream != before.upstream:
                self._former_reading = before
            self._reading = reading
        return reading

    def _read(self, readings: Sequence[GoValues]) -> _Reading:
        """Combine the node's settings with Go's, for those that are left unset."""
        # `go env -w` empties the file before it writes it. That is no reason to switch to Go's default proxy.
        complete = next((values for values in readings if values.saved), readings[0])
        lists = (*map(self._merge_go_values, readings), *self._startup_lists)
        upstream = self._upstream.choose(complete)
        order = self._upstream.order_of(complete.saved.get("GOPROXY", ""), complete, upstream.steps, None)
        return _Reading(readings, lists, upstream, any(map(sumdb_mark, readings)), replace(order, is_saved=True))

    def _merge_go_values(self, values: GoValues) -> PrivateLists:
        go_lists = lists_from_go_env(values)
        return replace(self._settings, **{key: getattr(go_lists, key) for key in self._from_go})


class _Matcher:
    """A PathMatcher that evaluates the current rules on every call."""

    def __init__(self, matches: Callable[[str], bool]) -> None:
        self.matches = matches


def current_decision() -> PrivacyDecision:
    """Return the decision for the request that the calling task serves."""
    decision = current_context().privacy
    return decision if isinstance(decision, PrivacyDecision) else _NO_PATTERNS


def downloading(path: str) -> AbstractContextManager[None]:
    """Return a context for the download of a client whose settings are unknown, and which has named `path` itself."""
    return _applying(PrivacyDecision(path, is_download=True))


def suspecting(path: str) -> AbstractContextManager[None]:
    """Return a context for a teammate's request, because only that node knows whether `path` is possibly private."""
    return _applying(PrivacyDecision(suspects=Patterns(path)))


def _decision_for(path: str) -> PrivacyDecision:
    """Return the current decision if it is about `path` or a path below it."""
    decision = current_decision()
    return decision if decision.path and f"{decision.path}/".startswith(f"{path}/") else _NO_PATTERNS


def _applying(decision: PrivacyDecision) -> AbstractContextManager[None]:
    return using_context(current_context()._replace(privacy=decision))
