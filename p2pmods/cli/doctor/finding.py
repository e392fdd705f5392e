"""The result of one `p2pmods doctor` check, and the shell commands that fix Go settings."""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from p2pmods.cli.terminal.output import HINT
from p2pmods.errors import UserError
from p2pmods.gocmd.run_go import go_env_reader
from p2pmods.gocmd.settings import GoSettings
from p2pmods.suggested_commands import quoted

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

_DEFAULTS: Final = {"GOPROXY": "direct", "GOSUMDB": "sum.golang.org"}


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check.

    `remedy` is None if the check found no problem. Otherwise it is advice, or a bare shell command if `is_command` is
    set. `is_checked` is False if there was nothing to check, or no way to check it.
    """

    name: str
    text: str
    remedy: str | None
    is_command: bool = False
    is_checked: bool = True

    @property
    def advice(self) -> str | None:
        """The text of the `hint:` line."""
        return f"run `{self.remedy}`" if self.is_command else self.remedy


def passed(name: str, text: str) -> Finding:
    """Return a check that passed."""
    return Finding(name, text, None)


def skipped(name: str, text: str) -> Finding:
    """Return a check that neither passed nor failed. `text` says why."""
    return Finding(name, text, None, is_checked=False)


def failed(name: str, text: str, remedy: str) -> Finding:
    """Return a failed check. If `text` has a `hint:` line of its own, that replaces `remedy`."""
    problem, _, advice = text.partition(HINT)
    return Finding(name, problem, advice or remedy)


def fixable(name: str, text: str, command: str) -> Finding:
    """Return a failed check that one shell command fixes."""
    return Finding(name, text, command, is_command=True)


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
