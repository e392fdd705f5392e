"""The answer of `Privacy.route`."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from p2pmods.config.values.proxy_order import Steps, before_upstream

if TYPE_CHECKING:
    from p2pmods.base.problems import Problem


class Route(NamedTuple):
    """Where one module path is requested, as decided from one reading of the settings.

    `upstream` is the GOPROXY list. The path is sent there only if it `uses_proxies`. Otherwise it goes to version
    control, unless there is a `problem`: `go` would send it to proxies, but not to these. If the command or project
    has its `own` list, that takes the place of `upstream`.
    """

    upstream: Steps
    uses_proxies: bool
    problem: Problem | None = None
    own: Steps = ()

    @property
    def steps(self) -> Steps:
        return self.own or self.upstream

    @property
    def reaches_upstream(self) -> bool:
        return before_upstream(self.steps, self.upstream) != self.steps
