"""`p2pmods uninstall`: remove everything that p2pmods has set up for this user, except the program itself."""

from __future__ import annotations

import importlib.util
import os
import sys
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from p2pmods.cli.client.context import data_directory
from p2pmods.cli.client.control_api import find_node
from p2pmods.cli.commands import build_cache, service
from p2pmods.cli.commands import setup as setup_command
from p2pmods.cli.service.systemd_unit import unit_of
from p2pmods.cli.terminal.output import FailureLine, confirmed, note, plural, say, size, table
from p2pmods.config.build_cache import is_on
from p2pmods.config.setup_record import FILE_NAME as SETUP_RECORD_FILE
from p2pmods.config.sources import default_data, user_config_file
from p2pmods.errors import P2pmodsError, UsageError, UserError, printable, words
from p2pmods.hints import command_line, hint
from p2pmods.store.datadir.inventory import contents
from p2pmods.store.datadir.prepare import delete, is_locked, why_not_own
from p2pmods.system.onefile import one_file

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from p2pmods.store.datadir.inventory import Contents

MAX_NAMED: Final = 5  # Maximum number of published modules named in the warning.
START_UP: Final = (".profile", ".bashrc", ".bash_profile", ".zshrc", ".zprofile", ".config/fish/config.fish")


@dataclass(frozen=True, slots=True)
class _Part:
    """One thing to remove or undo.

    `remove` raises P2pmodsError or OSError on failure, and `manual_fix` tells the user what to do then. `action`
    completes "cannot …" in the error message if "remove the NAME" would be wrong.
    """

    name: str
    text: str
    remove: Callable[[], object]
    by_hand: str
    action: str = ""


def uninstall(data: Path | None, *, is_sure: bool) -> int:
    """List what will be removed, ask for confirmation and remove it, continuing after failures.

    Return 1 if anything remains.
    """
    service_settings = service.kept_settings()
    directories = list(dict.fromkeys([*([service_settings.data] if service_settings else []), data_directory(data)]))
    used = [directory for directory in directories if directory.is_dir() and any(directory.iterdir())]
    foreign = {directory: reason for directory in used if (reason := why_not_own(directory)) is not None}
    owned = {directory: contents(directory) for directory in used if directory not in foreign}
    parts = [*_running(used), *_settings_of_go(directories), *_files(owned)]
    if parts:
        say("This will remove or undo:")
        for line in [
            *table([(part.name, part.text) for part in parts], indent="  "),
            *map(FailureLine, _last(owned)),
        ]:
            say(line)
        if not is_sure and not sys.stdin.isatty():
            raise UsageError(
                "nothing was removed: cannot ask for confirmation without a terminal\n"
                f"hint: run `{hint('uninstall --yes')}`"
            )
        if not is_sure and not confirmed("Continue?"):
            raise UserError("canceled: nothing was removed")
    remaining = [part for part in parts if not _is_removed(part)]
    if parts and not remaining:
        say("Everything listed above was removed or undone.")
    for directory, reason in foreign.items():
        cause, _, advice = reason.partition("\nhint: ")
        note(FailureLine(f"p2pmods: did not remove {_shown(directory)} {cause}"))
        if advice:
            note(f"hint: {advice}")
    for line in _left_to_the_user(directories):
        say(line)
    if not parts and not foreign:
        say("Found no p2pmods service, settings or data to remove.")
    say(f"hint: remove the program itself with `{removal_of_program()}`")
    return int(bool(remaining or foreign))


def _running(directories: Iterable[Path]) -> Iterator[_Part]:
    if service.is_there():
        yield _Part("Service", "starts the node at login", service.take_away, "try `p2pmods service remove`")
    for directory in directories:
        if is_locked(directory):
            text = f"running on {_shown(directory)}"
            yield _Part("Node", text, partial(_stop, directory), "terminate its process", "stop the node")


def _settings_of_go(directories: Iterable[Path]) -> Iterator[_Part]:
    for directory in directories:
        if setup_command.is_in_go_settings(directory):
            undo = partial(setup_command.undo, {"data": str(directory)}, everything=True)
            record = _shown(directory / SETUP_RECORD_FILE)
            manual_fix = f"check `go env`; {record} is kept and may contain your old GOPROXY"
            text = "p2pmods's changes to GOPROXY and GOPRIVATE"
            yield _Part("Go settings", text, undo, manual_fix, "restore your Go settings")
        if is_on(directory):
            text = "teammates' packages in Go's build cache, and -trimpath in GOFLAGS if p2pmods added it"
            yield _Part("Shared build cache", text, partial(build_cache.undo, directory), "try `go clean -cache`")


def _files(data: Mapping[Path, Contents]) -> Iterator[_Part]:
    for directory, found in data.items():
        usage = "" if found.modules is None else f" ({plural(found.modules, 'module')}, {size(found.size)})"
        # If the setup record still exists, the Go settings were not restored, and it has their old values.
        remove = partial(delete, directory, keep=SETUP_RECORD_FILE)
        yield _Part("Data directory", f"{_shown(directory)}{usage}", remove, "delete the directory manually")
    config = user_config_file()
    if config.is_file() and config.parent not in data:
        yield _Part("Configuration file", _shown(config), partial(_delete_config, config), "delete the file manually")


def _last(data: Mapping[Path, Contents]) -> Iterator[str]:
    """Yield a warning for each kind of data that may exist nowhere else."""
    for directory, found in data.items():
        if found.published:
            more = f" and {len(found.published) - MAX_NAMED} more" * (len(found.published) > MAX_NAMED)
            names = ", ".join(found.published[:MAX_NAMED])
            yield f"warning: modules published on this machine may exist nowhere else: {names}{more}"
        if found.evidence:
            yield f"warning: the only copy of the evidence for alarms is in {_shown(directory / 'evidence')}"


def _is_removed(part: _Part) -> bool:
    try:
        part.remove()
    except (P2pmodsError, OSError) as error:
        prefix = f"{_shown(error.filename)}: " if isinstance(error, OSError) and error.filename else ""
        reason = f"{prefix}{words(error)}" if isinstance(error, OSError) else str(error)
        cause, _, advice = reason.partition("\nhint: ")
        action = part.action or f"remove the {part.name.lower()}"
        note(FailureLine(f"p2pmods: cannot {action}: {cause}"))
        note(f"hint: {advice or part.by_hand}")
        return False
    return True


def _stop(directory: Path) -> None:
    node = find_node(directory)
    if node is None and is_locked(directory):
        raise UserError("it is not responding")
    if node is None:  # It was the service's node, which has already been stopped.
        return
    unit = unit_of(node.pid)
    if unit is not None and unit.restarts:
        raise UserError(f"systemd would restart it\nhint: run `{unit.control} disable --now {unit.name}`")
    service.end(node, directory)


def _delete_config(file: Path) -> None:
    file.unlink()
    with suppress(OSError):  # The directory is not empty.
        file.parent.rmdir()


def _left_to_the_user(removed: Iterable[Path]) -> Iterator[str]:
    """Yield hints on what the user must remove: another data directory, and lines in shell startup files."""
    if default_data() not in removed and default_data().is_dir():
        command = command_line("p2pmods", "uninstall", "--data", str(default_data()))
        yield f"hint: remove the default data directory too with `{command}`"
    for name in START_UP:
        with suppress(OSError, RuntimeError):  # RuntimeError means that there is no home directory.
            file = Path.home() / name
            for number, line in enumerate(file.read_text("utf-8", "replace").splitlines(), 1):
                if "P2PMODS_" in line:
                    yield f"hint: delete line {number} of {_shown(file)}, which mentions p2pmods"


def removal_of_program() -> str:
    """Return the command that removes the program, which depends on how it was installed."""
    file, prefix = one_file(), Path(sys.prefix)
    if file is not None:
        return command_line("del" if os.name == "nt" else "rm", str(file))
    if (prefix / "pipx_metadata.json").is_file():
        return command_line("pipx", "uninstall", prefix.name)
    if (prefix / "uv-receipt.toml").is_file():
        return command_line("uv", "tool", "uninstall", prefix.name)
    if service.is_in_cache(prefix):
        cached = ("uv", "cache", "clean", "p2pmods") if "uv" in prefix.parts else ("rm", "-r", str(prefix))
        return command_line(*cached)
    if importlib.util.find_spec("pip") is None:
        return command_line("uv", "pip", "uninstall", "--python", sys.executable, "p2pmods")
    return command_line(sys.executable, "-m", "pip", "uninstall", "p2pmods")


def _shown(path: object) -> str:
    return printable(str(path), 500)
