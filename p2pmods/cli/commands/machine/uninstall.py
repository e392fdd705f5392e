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

from p2pmods.base.errors import P2pmodsError, UserError, describe_error, printable
from p2pmods.base.problems import Problem
from p2pmods.base.suggested_commands import command_line
from p2pmods.base.system.onefile import standalone_binary
from p2pmods.cli.client.parallel_nodes import parallel_nodes
from p2pmods.cli.client.settings_and_store import data_directory
from p2pmods.cli.commands.machine import setup as setup_command
from p2pmods.cli.commands.teams import team_leave
from p2pmods.cli.installer import build_cache
from p2pmods.cli.installer.data_removal import UsedDirectory
from p2pmods.cli.installer.hint_removal import has_any_hint, remove_all_hints
from p2pmods.cli.installer.plan import is_in_go_settings
from p2pmods.cli.installer.service import lifecycle, lingering
from p2pmods.cli.installer.service.settings import saved_settings
from p2pmods.cli.installer.wanted import Goal
from p2pmods.cli.options import data_option, yes_option
from p2pmods.cli.report.last_copies import last_copy_warnings
from p2pmods.cli.terminal.output import FailureLine, echo, echo_err, first_few, plural, print_rows, require_yes, size
from p2pmods.config.settings.sources import default_data, user_config_file
from p2pmods.config.state.build_cache_switch import is_on
from p2pmods.config.state.setup_record import FILE_NAME as SETUP_RECORD_FILE
from p2pmods.store.datadir.lifecycle import delete, is_locked, reason_not_to_delete, significant_names

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from p2pmods.config.state.joined_swarms import PrivateSwarm
    from p2pmods.store.datadir.inventory import Inventory

SHELL_STARTUP_FILES: Final = (
    ".profile",
    ".bashrc",
    ".bash_profile",
    ".zshrc",
    ".zprofile",
    ".config/fish/config.fish",
)


@dataclass(frozen=True, slots=True)
class _Part:
    """One thing to remove or undo.

    `remove` raises P2pmodsError or OSError on failure, and `manual_fix` tells the user what to do then. `action`
    completes "cannot …" in the error message if "remove the NAME" would be wrong. A part that does not exist
    yet, but that the running node may still create, is removed without being listed.
    """

    name: str
    text: str
    remove: Callable[[], object]
    manual_fix: str
    action: str = ""
    is_listed: bool = True


@yes_option
@data_option
def uninstall(data: Path | None, *, skip_confirmation: bool) -> int:
    """Lists what it will remove and asks for confirmation. It then restores your GOPROXY, stops the node, deletes
    the data directory and config.toml, and prints the command that removes the program itself. Your team's private
    module paths stay in GOPRIVATE, so that `go` does not send them to public servers.

    Examples:
      p2pmods uninstall
    """
    from p2pmods.store.datadir.inventory import read_inventory

    service_settings = saved_settings()
    directories = list(dict.fromkeys([*([service_settings.data] if service_settings else []), data_directory(data)]))
    used = [directory for directory in directories if directory.is_dir() and significant_names(directory)]
    foreign = {directory: reason for directory in used if (reason := reason_not_to_delete(directory)) is not None}
    recognized = {directory: found for directory in used if (found := UsedDirectory.at(directory)) is not None}
    shared = [directory for directory, found in recognized.items() if not found.is_dedicated]
    foreign = {directory: reason for directory, reason in foreign.items() if directory not in recognized}
    owned = {directory: read_inventory(directory) for directory in used if directory not in (*foreign, *shared)}
    teams = {directory: team_leave.teams_to_leave(directory) for directory in used}
    # Go's settings come first, so that `go` never points to a node that is gone, even after Ctrl-C.
    steps = [*_go_setting_parts(directories), *_team_parts(teams), *_running_parts(used)]
    steps.append(_hint_part(directories))  # The data directory has the list of caches.
    steps += _file_parts(used, owned, recognized)
    parts = [part for part in steps if part.is_listed]
    if parts:
        echo("This will remove or undo:")
        print_rows([(part.name, part.text) for part in parts])
        for line in _data_loss_warnings(owned):
            echo(line)
        for directory, own in teams.items():
            for line in team_leave.last_administrator_warnings(directory, own):
                echo(line)
        require_yes(skip=skip_confirmation)
    remaining = [part for part in steps if not _try_remove(part)]
    if parts and not remaining:
        echo("Everything listed above was removed or undone.")
    for directory, found in recognized.items():
        if directory in shared:
            foreign[directory] = reason_not_to_delete(directory) or "because it contains unrelated files"
        elif directory.is_dir() and (kept := found.kept_names()):
            names = printable(first_few(kept, 3), 500)
            echo(f"Kept {_printable_path(directory)}, because it has files that p2pmods did not create: {names}")
    for directory, reason in foreign.items():
        cause, *hints = Problem.parse(reason).lines
        echo_err(FailureLine(f"p2pmods: did not remove {_printable_path(directory)} {cause}"))
        for line in hints:
            echo_err(line)
    for line in _manual_steps(directories):
        echo(line)
    if not parts and not foreign:
        echo("Found no p2pmods service, settings or data to remove.")
    echo(f"hint: remove the program itself with `{program_removal_command()}`")
    return int(bool(remaining or foreign))


def _team_parts(teams: Mapping[Path, Sequence[PrivateSwarm]]) -> Iterator[_Part]:
    for directory, own in teams.items():
        if own:
            leave = partial(team_leave.leave_before_uninstall, directory, own)
            text = f"this machine's membership in {', '.join(team.name for team in own)}"
            yield _Part("Team", text, leave, "ask an administrator to remove it")


def _running_parts(directories: Iterable[Path]) -> Iterator[_Part]:
    if lifecycle.is_installed():
        settings = saved_settings()
        text = (
            "runs the node in the background" if settings and settings.is_background else "starts the node at login"
        )
        yield _Part("Service", text, lifecycle.remove_service, "try `p2pmods service remove`")
    if lingering.has_record():
        text = "runs your services while you are logged out (kept unless p2pmods was the last to enable it)"
        yield _Part("Lingering", text, lingering.release, lingering.advice("disable"), "disable lingering")
    for directory in directories:
        if is_locked(directory) or parallel_nodes(directory):
            text = f"running on {_printable_path(directory)}"
            stop = partial(lifecycle.stop_for_good, directory)
            yield _Part("Node", text, stop, "terminate its process", "stop the node")


def _go_setting_parts(directories: Iterable[Path]) -> Iterator[_Part]:
    for directory in directories:
        if is_in_go_settings(directory):
            undo = partial(setup_command.undo, {"data": str(directory)}, Goal.REMOVED)
            record = _printable_path(directory / SETUP_RECORD_FILE)
            manual_fix = f"check `go env`; {record} is kept and may contain your old GOPROXY"
            text = "p2pmods's changes to GOPROXY; private module paths stay in GOPRIVATE"
            yield _Part("Go settings", text, undo, manual_fix, "restore your Go settings")


def _hint_part(directories: Sequence[Path]) -> _Part:
    text = "the outage hint for Git's errors, in Go's module cache"
    remove = partial(_remove_hints, directories)
    exists = any(map(has_any_hint, directories))
    return _Part("Git hint", text, remove, "run `go clean -modcache`", "remove the hint for Git", is_listed=exists)


def _remove_hints(directories: Sequence[Path]) -> None:
    for directory in directories:
        remove_all_hints(directory)
    if any(map(has_any_hint, directories)):
        raise UserError("some files in Go's module cache cannot be changed")


def _file_parts(
    directories: Iterable[Path], data: Mapping[Path, Inventory], recognized: Mapping[Path, UsedDirectory]
) -> Iterator[_Part]:
    for directory in directories:
        if is_on(directory):
            text = "teammates' packages in Go's build cache, and -trimpath in GOFLAGS if p2pmods added it"
            yield _Part("Shared build cache", text, partial(build_cache.undo, directory), "try `go clean -cache`")
    for directory, found in data.items():
        usage = "" if found.modules is None else f" ({plural(found.modules, 'module')}, {size(found.size)})"
        # If the setup record still exists, the Go settings were not restored, and it has their old values.
        remove = partial(delete, directory, keep=SETUP_RECORD_FILE)
        text, manual_fix = f"{_printable_path(directory)}{usage}", "delete the directory manually"
        if directory in recognized:
            remove = partial(recognized[directory].delete, keep=SETUP_RECORD_FILE)
            if recognized[directory].kept_names():
                text, manual_fix = f"p2pmods's files in {text}", "delete p2pmods's files manually"
        yield _Part("Data directory", text, remove, manual_fix)
    for directory in recognized.keys() - data.keys():
        text = f"p2pmods's keys and tokens in {_printable_path(directory)}"
        remove = partial(recognized[directory].delete, keep=SETUP_RECORD_FILE)
        yield _Part("Secrets", text, remove, "delete identity.key, swarms.json and tokens.json manually")
    config = user_config_file()
    if config.is_file() and config.parent not in data:
        yield _Part(
            "Configuration file", _printable_path(config), partial(_delete_config, config), "delete the file manually"
        )


def _data_loss_warnings(data: Mapping[Path, Inventory]) -> Iterator[str]:
    """Yield a warning for each kind of data that may exist nowhere else."""
    for directory, found in data.items():
        yield from last_copy_warnings(directory, published=found.published)
        if found.evidence:
            evidence = _printable_path(directory / "evidence")
            yield FailureLine(f"warning: the only copy of the evidence for alarms is in {evidence}")


def _try_remove(part: _Part) -> bool:
    try:
        part.remove()
    except (P2pmodsError, OSError) as error:
        prefix = f"{_printable_path(error.filename)}: " if isinstance(error, OSError) and error.filename else ""
        reason = f"{prefix}{describe_error(error)}" if isinstance(error, OSError) else str(error)
        cause, advice, _ = Problem.parse(reason)
        action = part.action or f"remove the {part.name.lower()}"
        echo_err(FailureLine(f"p2pmods: cannot {action}: {cause}"))
        echo_err(f"hint: {advice or part.manual_fix}")
        return False
    return True


def _delete_config(file: Path) -> None:
    file.unlink()
    with suppress(OSError):  # Keep the directory if it is not empty.
        file.parent.rmdir()


def _manual_steps(removed: Iterable[Path]) -> Iterator[str]:
    """Yield hints on what the user must remove: another data directory, and lines in shell startup files."""
    if default_data() not in removed and default_data().is_dir():
        command = command_line("p2pmods", "uninstall", "--data", str(default_data()))
        yield f"hint: remove the default data directory too with `{command}`"
    for name in SHELL_STARTUP_FILES:
        with suppress(OSError, RuntimeError):  # RuntimeError means that there is no home directory.
            file = Path.home() / name
            for number, line in enumerate(file.read_text("utf-8", "replace").splitlines(), 1):
                if "P2PMODS_" in line:
                    yield f"hint: delete line {number} of {_printable_path(file)}, which mentions p2pmods"


def program_removal_command() -> str:
    """Return the command that removes the program, which depends on how it was installed."""
    file = standalone_binary()
    prefix = Path(sys.prefix)
    if file is not None:
        return command_line("del" if os.name == "nt" else "rm", str(file))
    if (prefix / "pipx_metadata.json").is_file():
        return command_line("pipx", "uninstall", prefix.name)
    if (prefix / "uv-receipt.toml").is_file():
        return command_line("uv", "tool", "uninstall", prefix.name)
    if lifecycle.is_in_temporary_cache(prefix):
        cached = ("uv", "cache", "clean", "p2pmods") if "uv" in prefix.parts else ("rm", "-r", str(prefix))
        return command_line(*cached)
    if importlib.util.find_spec("pip") is None:
        return command_line("uv", "pip", "uninstall", "--python", sys.executable, "p2pmods")
    return command_line(sys.executable, "-m", "pip", "uninstall", "p2pmods")


def _printable_path(path: object) -> str:
    return printable(str(path), 500)
