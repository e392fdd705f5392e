"""The rows of `p2pmods doctor` that report no problem, and the shell commands that fix Go settings."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError
from p2pmods.base.suggested_commands import quoted
from p2pmods.go.gocmd.run_go import go_env_reader
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.node.control.health import Finding, Severity

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

_DEFAULTS: Final = {"GOPROXY": "direct", "GOSUMDB": "sum.golang.org"}


def passed(name: str, text: str) -> Finding:
    """Return a check that passed."""
    return Finding(name, text, Severity.PASSED)


def skipped(name: str, text: str) -> Finding:
    """Return a check that neither passed nor failed. `text` says why."""
    return Finding(name, text, Severity.SKIPPED)


def go_set_command(name: str, value: str) -> str:
    """Return the shell command that sets a Go variable: `export` if `go env -w` would have no effect."""
    if os.environ.get(name) or os.environ.get("GOENV") == "off":
        return f"export {name}={quoted(value)}"
    return f"go env -w {name}={quoted(value)}"


def go_reset_command(name: str, is_wrong: Callable[[str], object]) -> str:
    """Return the shell commands that clear a bad value of a Go variable, wherever the value comes from.

    The `go` command reads the environment first, then the user's go/env file, then GOROOT/go.env, which a
    distribution may have changed. `go env -u` changes only the user's file. A line in that file, even an empty one,
    overrides GOROOT/go.env.
    """
    steps = [f"unset {name}"] if os.environ.get(name) else []
    environ = {key: value for key, value in os.environ.items() if key != name}
    if is_wrong(_go_env_value(name, environ)):
        if environ.get("GOENV") == "off":
            steps.append("unset GOENV")
        from_goroot = _go_env_value(name, {**environ, "GOENV": "off"})
        steps.append(f"go env -w {name}={_DEFAULTS.get(name, '')}" if is_wrong(from_goroot) else f"go env -u {name}")
    return "; ".join(steps)


def _go_env_value(name: str, environ: Mapping[str, str]) -> str:
    try:
        return (go_env_reader([name], environ)() or {}).get(name, "")
    except UserError:  # For example, a version manager's `go` shim that fails outside a project.
        return GoSettings(environ).get(name)
