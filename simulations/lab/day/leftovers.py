"""Lists what a laptop has besides the user's work and the files of `go`: other files, settings and processes."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from simulations.lab.day.laptop import MODULE_CACHE

if TYPE_CHECKING:
    from collections.abc import Iterator

    from simulations.lab.workstation import Workstation

_PRODUCT: Final = "p2pmods"
_SETTINGS_FILES: Final = (".config/go/env", ".gitconfig")
# The user's work, and the files that `go` and pre-commit create under names that differ between machines.
_EXPECTED: Final = re.compile(
    rf"""
    (src | tmp | go/bin | go/pkg/sumdb | \.cache/go-build | \.cache/pre-commit)/.*
    | {MODULE_CACHE}/cache/(lock | download/.* | vcs/[0-9a-f]{{64}}(\.info | \.lock | /.*))
    | {MODULE_CACHE}/[^@]+@v.*
    """,
    re.VERBOSE,
)


def unexpected_files(home: Path) -> set[str]:
    """Return the files below `home` that neither the user nor `go` has made, and anything named after p2pmods."""
    found = set()
    for path in home.rglob("*"):
        name = path.relative_to(home).as_posix()
        is_unexpected = not path.is_dir() and not _EXPECTED.fullmatch(name)
        if is_unexpected or _PRODUCT in path.name:
            found.add(f"~/{name}")
    return found


def traces(machine: Workstation) -> set[str]:
    """Describe the machine's unexpected files, its settings and its processes, in words that suit any machine."""
    found = {*unexpected_files(machine.directory), *_settings(machine), *_processes(machine)}
    site = str(machine.directory.parent)
    return {re.sub(rf"\b{machine.name}\b", "USER", trace.replace(site, "")) for trace in found}


def _settings(machine: Workstation) -> Iterator[str]:
    """Yield the user's settings, and those of Go's clones that lead into the home directory."""
    home = machine.directory
    for name in _SETTINGS_FILES:
        yield from (f"~/{name} has {line}" for line in (home / name).read_text().splitlines())
    for config in (home / MODULE_CACHE).glob("cache/vcs/*/config"):
        yield from (f"a clone has {line.strip()}" for line in config.read_text().splitlines() if str(home) in line)


def _processes(machine: Workstation) -> Iterator[str]:
    """Yield the command lines of the user's processes. The lab's own are in another user namespace."""
    network = Path("/run/netns", machine.host.namespace)
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # The process has ended.
            if (process / "ns/net").samefile(network) and not (process / "ns/user").samefile("/proc/self/ns/user"):
                arguments = os.fsdecode((process / "cmdline").read_bytes())
                yield f"process {process.name}: " + arguments.replace("\0", " ")
