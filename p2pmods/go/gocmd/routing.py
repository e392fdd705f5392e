"""The variables with which `p2pmods run` sends a script's `go` commands to the node for private modules."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping

# A value of GONOPROXY. `go` reads it as `none`, but it can be told from a `none` that a script has set.
ROUTED: Final = "none,"
OWN_GONOPROXY: Final = "_P2PMODS_GONOPROXY"  # the variable that has the value that ROUTED has replaced


def with_own_gonoproxy(environ: Mapping[str, str]) -> Mapping[str, str]:
    """Return `environ` as it was before ROUTED was set."""
    if environ.get("GONOPROXY") != ROUTED:
        return environ
    return {**environ, "GONOPROXY": environ.get(OWN_GONOPROXY, "")}
