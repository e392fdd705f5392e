"""Hand one batch of files to the node, for `p2pmods import`.

The node reads only directories in the layout of a module proxy. Files from any other source are first copied to a
temporary one, which exists only for this batch. The node says which files it lacks, and which parts of the source's
checksum database it needs to verify them. That takes a few rounds, because a record determines the tiles to read.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import trio

from p2pmods.base.errors import SourceError, UserError, describe_error, printable
from p2pmods.cli.client.limits import LIMITS
from p2pmods.cli.tempdirs import scratch_directory
from p2pmods.go.gomod.module import FileKind
from p2pmods.sources.upstream.file_url import is_read_failure
from p2pmods.sources.upstream.limits import RESOURCE_KINDS, ResourceKind
from p2pmods.store.files.manifests import manifest_name

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from p2pmods.base.reports.modules import ImportPlanReport
    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.cli.modules.import_sources import ImportSource, SourceFile

MAX_CONCURRENT_COPIES: Final = 8
MAX_ROUNDS: Final = 32  # Far more than the record, and a partial and a full tile on each level of the tree.

FileResult = tuple[str, str, int, str]  # as in ImportReport


async def import_batch(
    node: RunningNode, source: ImportSource, files: Sequence[SourceFile], options: Mapping[str, object]
) -> list[FileResult]:
    """Import `files` and return a result for each. `options` are added to every request."""

    def post(path: str, directory: Path, files: Sequence[SourceFile]) -> Any:
        keys = [[file.key.module.path, file.key.module.version, file.key.kind.value] for file in files]
        body = {"directory": str(directory), "source": source.name, "files": keys, **options}
        return node.post(path, body, timeout=LIMITS.upload_timeout)

    if source.root is not None and all(file.name == file.key.url_path for file in files):
        return list(post("import", source.root, files)["files"])
    with scratch_directory("import") as directory:
        requested: set[str] = set()
        for _ in range(MAX_ROUNDS):
            plan: ImportPlanReport = post("import-plan", directory, files)
            wanted = {name: (name, ResourceKind.SUMDB) for name in plan["names"] if name not in requested}
            requested.update(wanted)
            await _copy(source, wanted, directory)
            if not wanted:
                break
        needed = [file for file in files if str(file.key) in plan["files"]]
        wanted = {file.key.url_path: (file.name, RESOURCE_KINDS[file.key.kind]) for file in needed}
        for file in needed:
            if file.key.kind is FileKind.MOD and str(file.key) in plan["private"]:
                wanted[manifest_name(file.key.module)] = (manifest_name(file.key.module), ResourceKind.SUMDB)
        failures = await _copy(source, wanted, directory)
        # A version is skipped if any part is unreadable, or it would be stored without its time or its signatures.
        skipped = {
            file.key.module: f"cannot read {printable(wanted[name][0])}: {failures[name].reason}"
            for file in needed
            for name in (file.key.url_path, manifest_name(file.key.module))
            if name in failures and is_read_failure(failures[name])
        }
        reasons = {str(file.key): error.reason for file in needed if (error := failures.get(file.key.url_path))}
        rest = [file for file in files if file.key.module not in skipped]
        return [
            *((str(file.key), "refused", 0, skipped[file.key.module]) for file in files if file not in rest),
            *(
                (name, outcome, size, reason and reasons.get(name, reason))
                for name, outcome, size, reason in (post("import", directory, rest)["files"] if rest else [])
            ),
        ]


async def _copy(
    source: ImportSource, files: Mapping[str, tuple[str, ResourceKind]], root: Path
) -> dict[str, SourceError]:
    """Copy files below `root`, and return the errors of those that fail.

    `files` maps the name of each copy to its name in the source and its kind.
    """
    failures: dict[str, SourceError] = {}
    disk_errors: list[OSError] = []
    limiter = trio.CapacityLimiter(MAX_CONCURRENT_COPIES)

    async def copy(target: str, name: str, kind: ResourceKind) -> None:
        async with limiter:
            sink = _FileSink(root / target)
            try:
                await source.download(name, kind, sink)
                sink.write(b"")  # Creates the file if it is empty.
            except SourceError as error:
                failures[target] = error
                sink.restart()
            except OSError as error:
                disk_errors.append(error)

    async with trio.open_nursery() as nursery:
        for target, (name, kind) in files.items():
            nursery.start_soon(copy, target, name, kind)
    if disk_errors:
        raise UserError(
            f"cannot write to {root.parent}: {describe_error(disk_errors[0])}"
            "\nhint: set TMPDIR to a directory with 1 GB of free space, and run the command again"
        )
    return failures


class _FileSink:
    """A Sink that creates the file at `path` with its first write. Raises OSError."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.size = 0

    def write(self, data: bytes, /) -> None:
        self._path.parent.mkdir(parents=True, exist_ok=True)
        with self._path.open("ab") as file:
            self.size += file.write(data)

    def restart(self) -> None:
        if self.size:
            self._path.unlink()
        self.size = 0
