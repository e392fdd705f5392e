"""The GOPROXY list of one command or project, which the node follows when it downloads in place of `go`.

With `GOPROXY=COMPANY,$(go env GOPROXY)`, only the order keeps a private path from the public proxy. A request from
`go` has passed the entries before the node. A prefetch, background work, `get` and `run` have not.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import takewhile
from typing import TYPE_CHECKING, Any, Final

from p2pmods.base.errors import MalformedData
from p2pmods.go.gomod.goproxy import ProxyStep

if TYPE_CHECKING:
    from collections.abc import Sequence

Steps = tuple[ProxyStep, ...]

UPSTREAM: Final = ProxyStep("url", "https://upstream.invalid")  # stands for the node's current upstream
OFF: Final = ProxyStep("off")  # this instance ends a list that cannot be followed any further
_LOST_LOGIN: Final = "://unsaved-login@"


@dataclass(frozen=True, slots=True)
class ProxyOrder:
    """The `whole` list, and the entries that are `untried` when the command sends the node a request.

    A list that `is_saved` in Go's settings is not recorded for a project, which follows those settings anyway.
    """

    whole: Steps = (UPSTREAM,)
    untried: Steps = (UPSTREAM,)
    is_saved: bool = False

    def without_logins(self) -> ProxyOrder:
        """Return the form that may be saved."""
        return ProxyOrder(tuple(map(_without_login, self.whole)))

    def to_json(self) -> list[Any]:
        return [[step.kind, step.url, step.fall_through_any] for step in self.without_logins().whole]

    @classmethod
    def from_json(cls, saved: list[Any]) -> ProxyOrder:
        """Decode the output of `to_json`. A damaged list allows no download."""
        try:
            return cls(tuple(ProxyStep(*fields) for fields in saved) or (OFF,))
        except (MalformedData, TypeError):
            return cls((OFF,))


def expand(steps: Steps, upstream: Steps) -> Steps:
    """Return `steps` with `upstream` in place of UPSTREAM."""
    return tuple(entry for step in steps for entry in (upstream if step == UPSTREAM else (step,)))


def is_among(step: ProxyStep, steps: Steps) -> bool:
    """Return whether `steps` lists the same source, with any login and separator."""
    return any(step.redacted.rstrip("/") == other.redacted.rstrip("/") for other in steps)


def before_upstream(steps: Steps, upstream: Steps) -> Steps:
    """Return the entries that come before any of the upstream's proxies."""
    proxies = (UPSTREAM, *upstream[:1], *(step for step in upstream if step.url is not None))
    return tuple(takewhile(lambda step: not is_among(step, proxies), steps))


def followable(orders: Sequence[ProxyOrder], logins: Steps) -> Steps:
    """Return the entries that background work can follow for a project whose commands had these `orders`.

    They end with `off` where the lists differ, or where an entry has lost a login that `logins` cannot restore.
    """
    restored = {_without_login(step).url: step.url for step in logins}
    steps: list[ProxyStep] = []
    for entries in zip(*(order.whole for order in orders), strict=False):
        step = min(entries, key=lambda entry: entry.fall_through_any)
        url = restored.get(step.url, step.url)
        if any(entry.url != step.url for entry in entries) or _LOST_LOGIN in (url or ""):
            return (*steps, OFF)
        steps.append(step if url == step.url else replace(step, url=url))
    return tuple(steps)


def _without_login(step: ProxyStep) -> ProxyStep:
    if step.url in (None, step.redacted) or step.redacted.startswith("file:"):
        return step
    return replace(step, url=step.redacted.replace("://", _LOST_LOGIN, 1))
