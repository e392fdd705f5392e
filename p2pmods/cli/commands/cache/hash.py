"""`p2pmods hash FILE.zip [MODULE@VERSION]`: print the `h1:` hash of a module zip, as go.sum records it."""

from __future__ import annotations

import os
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from p2pmods.base.errors import UserError, ZipRefused
from p2pmods.base.system.files import pread
from p2pmods.cli.modules.targets import parse_module_version
from p2pmods.cli.options import complete_files, data_option, json_option
from p2pmods.cli.terminal.output import echo, echo_json
from p2pmods.go.gomod.zipcheck import check_module_zip

if TYPE_CHECKING:
    from p2pmods.base.reports.cli_json_output import HashReport


@click.argument("file", metavar="FILE.zip", type=Path, shell_complete=complete_files)
@click.argument("module", metavar="[MODULE@VERSION]", required=False)
@data_option
@json_option
def hash_zip(file: Path, module: str | None, data: Path | None, *, as_json: bool) -> None:
    """Validates the zip and prints its h1: hash, or the reason why it is invalid. With MODULE@VERSION, also checks
    that the zip contains that version.

    Examples:
      p2pmods hash v1.2.3.zip
      p2pmods hash v1.2.3.zip example.com/lib@v1.2.3
    """
    wanted = parse_module_version(module) if module else None
    try:
        with file.open("rb", buffering=0) as opened:
            descriptor = opened.fileno()
            summary = check_module_zip(wanted, os.fstat(descriptor).st_size, partial(pread, descriptor))
    except OSError as error:
        raise UserError(f"cannot read {file}: {error.strerror or error}") from error
    except ZipRefused as error:
        raise UserError(f"{file}: {error}") from error
    if as_json:
        report: HashReport = {
            "file": str(file),
            "h1": summary.h1,
            "sha256": summary.sha256,
            "files": summary.files,
            "unpacked": summary.unpacked,
        }
        echo_json(report)
    else:
        echo(summary.h1)
