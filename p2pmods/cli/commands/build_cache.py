"""`p2pmods build-cache on|off`: enable or disable sharing compiled packages with teammates."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.cli.client.context import data_directory
from p2pmods.cli.go.goflags import add_trimpath, plan_trimpath, remove_trimpath
from p2pmods.cli.terminal.output import confirmed, plural, say
from p2pmods.config.build_cache import goflags_edit, is_on, switch_off, switch_on, wrote_trimpath
from p2pmods.errors import UserError, words
from p2pmods.gocmd.arguments import GoCommand
from p2pmods.hints import hint

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.config.build_cache import GoflagsEdit

TAKING: Final = (
    "With the shared build cache, your builds will contain code that your teammates compiled. No go.sum covers that "
    "code, so any teammate who is allowed to sign packages can run programs as you."
)
GIVING: Final = (
    "Teammates can download the standard library and dependency packages that you compile, but never your own "
    "project's code."
)
TRIMPATH: Final = (
    "Dependencies are shared only if they are built with -trimpath, which replaces source paths with module paths. "
    "As a result, debuggers need a path substitution rule, tests that locate their data with runtime.Caller fail, "
    "and runtime.GOROOT() returns an empty string unless GOROOT is set in the environment."
)


def on(data: Path | None, *, trimpath: bool | None, is_sure: bool = False) -> None:
    """Enable sharing. On a terminal, ask for consent first unless `is_sure`.

    `trimpath` is whether to add -trimpath to Go's env file. If it is None, the user is asked that too.
    """
    directory, may_ask = data_directory(data), sys.stdin.isatty() and not is_sure
    say(f"{TAKING}\n\n{GIVING}\n")
    if may_ask and not is_on(directory) and not confirmed("Enable the shared build cache?"):
        raise UserError("canceled: the shared build cache was not enabled")
    wants_trimpath = False
    if not _is_trimmed(os.environ):
        say(f"{TRIMPATH}\n")
        wants_trimpath = may_ask and confirmed("Add -trimpath to GOFLAGS?") if trimpath is None else trimpath
    if wants_trimpath and not _is_trimmed({**os.environ, "GOFLAGS": ""}):
        _enable_with_trimpath(directory)
    elif not is_on(directory):
        _record(directory, None)
    if _is_trimmed(os.environ):
        say("The shared build cache is enabled for the standard library and dependencies.")
        say(f"hint: to disable it, run `{hint('build-cache off')}`")
        return
    say("The shared build cache is enabled for the standard library only.")
    if wants_trimpath:
        say("hint: to share dependencies too, add -trimpath to the GOFLAGS variable in your shell")
    else:
        say(f"hint: to share dependencies too, run `{hint('build-cache on --trimpath')}`")


def off(data: Path | None) -> None:
    directory = data_directory(data)
    if is_on(directory):
        say(f"Disabled the shared build cache: {undo(directory)}.")
    else:
        say("The shared build cache is already disabled.")


def undo(data: Path) -> str:
    """Undo everything that resulted from `on`, and return a description of it. Raises UserError and StoreError."""
    from p2pmods.api.build_processes import caches_in_use
    from p2pmods.buildcache.index import CompiledIndex

    if added_trimpath := wrote_trimpath(data):
        remove_trimpath(goflags_edit(data), os.environ)
    try:
        switch_off(data)
    except OSError as error:
        raise UserError(f"cannot write to {data}: {words(error)}") from error
    evicted = CompiledIndex(data).tidy(0, caches_in_use).evicted
    removed = f"removed {plural(evicted, 'downloaded package')} from the build cache"
    return f"{removed}, and removed -trimpath from GOFLAGS" if added_trimpath else removed


def _enable_with_trimpath(data: Path) -> None:
    """Enable sharing and edit GOFLAGS. If the edit fails, leave both as they were."""
    was_on, edit = is_on(data), plan_trimpath(os.environ)
    _record(data, edit)  # Record the edit first, so that `off` can undo it even after a crash.
    try:
        add_trimpath(edit, os.environ)
    except UserError:
        with suppress(UserError):
            remove_trimpath(edit, os.environ)
        if was_on:
            _record(data, None)
        else:
            switch_off(data)
        raise


def _record(data: Path, edit: GoflagsEdit | None) -> None:
    try:
        switch_on(data, trimpath=edit is not None, edit=edit)
    except OSError as error:
        raise UserError(f"cannot write to {data}: {words(error)}") from error


def _is_trimmed(environ: Mapping[str, str]) -> bool:
    return GoCommand(Path(), (), environ).is_set("trimpath")
