"""`p2pmods build-cache on|off`: let this machine take and give compiled packages, or no longer."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Final

from p2pmods.cli.context import data_directory
from p2pmods.cli.goproxy_setting import read_env_file
from p2pmods.cli.output import confirmed, plural, say
from p2pmods.config.build_cache import is_on, switch_off, switch_on, wrote_trimpath
from p2pmods.errors import UserError, words
from p2pmods.goenv import find_go, read_go_env, run_go
from p2pmods.hints import hint
from p2pmods.project.command import GoCommand, split_flag, split_goflags

TAKING: Final = (
    "Your builds will contain code that members of your own swarms compiled, and no go.sum covers it: whoever may "
    "sign there can run programs as you."
)
GIVING: Final = "They get what you compile of the standard library and of module versions, never your project's code."
TRIMPATH: Final = (
    "Modules are shared only with -trimpath. Programs then name their sources by module paths: a debugger needs a "
    "rule to find them, and tests that look for their data by runtime.Caller fail."
)


def on(data: Path | None, *, trimpath: bool | None) -> None:
    """`trimpath`: whether to write it into go's settings; None asks, on a terminal."""
    directory, has_written = data_directory(data), False
    say(TAKING)
    say(GIVING)
    if not _is_trimmed():
        say(TRIMPATH)
        if trimpath is None:
            trimpath = sys.stdin.isatty() and confirmed("write -trimpath into GOFLAGS?")
        has_written = trimpath
    try:
        switch_on(directory, trimpath=has_written or wrote_trimpath(directory))  # first, so that `off` knows
    except OSError as error:
        raise UserError(f"cannot write into {directory}: {words(error)}") from error
    if has_written:
        _write_trimpath(is_wanted=True)
    if _is_trimmed():
        say(f"build-cache is on, for the standard library and modules; {hint('build-cache off')} takes it back")
    elif has_written:
        say("build-cache is on, for the standard library alone until -trimpath is in the GOFLAGS of your shell too")
    else:
        say(f"build-cache is on, for the standard library alone: {hint('build-cache on --trimpath')} adds modules")


def off(data: Path | None) -> None:
    say(f"build-cache is off: {undo(data_directory(data))}" if is_on(data_directory(data)) else "build-cache was off")


def undo(data: Path) -> str:
    """Take back all that `on` led to, and say what that was. Raises UserError, StoreError."""
    from p2pmods.compiled.index import CompiledIndex

    if had_written := wrote_trimpath(data):
        _write_trimpath(is_wanted=False)
    try:
        switch_off(data)
    except OSError as error:
        raise UserError(f"cannot write into {data}: {words(error)}") from error
    removed = f"{plural(CompiledIndex(data).tidy(0), 'package')} of others left go's cache"
    return f"{removed}, and -trimpath its settings" if had_written else removed


def _is_trimmed() -> bool:
    return GoCommand(Path(), (), os.environ).is_set("trimpath")


def _write_trimpath(*, is_wanted: bool) -> None:
    """Into go's env file, or out of it; other flags there stay."""
    go = find_go(os.environ)
    file = read_go_env(go, ["GOENV"], os.environ).get("GOENV") if go else None
    if go is None or file in (None, "", "off"):
        if is_wanted:
            raise UserError("there is no go that keeps settings: put -trimpath into the variable GOFLAGS yourself")
        return
    flags = split_goflags(read_env_file(Path(str(file))).get("GOFLAGS", ""))
    flags = [f"'{flag}'" if " " in flag else flag for flag in flags if split_flag(flag)[0] != "trimpath"]
    value = " ".join([*flags, *["-trimpath"] * is_wanted])
    run_go(go, ["env", "-w", f"GOFLAGS={value}"] if value else ["env", "-u", "GOFLAGS"], os.environ)
