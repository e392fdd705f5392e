"""Run checks that read the files of projects, which may be on an unreachable network drive."""

from __future__ import annotations

import threading
from contextvars import copy_context
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import P2pmodsError, describe_error

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from p2pmods.node.control.health import Finding

TIMEOUT: Final = 5.0  # seconds for all files of one check


def collect_findings(check: Iterator[Finding], unchecked: Callable[[str], Finding]) -> list[Finding]:
    """Return what `check` yields within the timeout. If it does not finish, add `unchecked(reason)`."""
    findings: list[Finding] = []

    def collect() -> None:
        try:
            for finding in check:
                findings.append(finding)  # noqa: PERF402  # The earlier ones count even if a later file blocks.
        except (OSError, P2pmodsError) as error:
            findings.append(unchecked(describe_error(error)))

    thread = threading.Thread(target=copy_context().run, args=[collect], daemon=True)
    thread.start()
    thread.join(TIMEOUT)
    return [*findings, unchecked("a directory does not respond")] if thread.is_alive() else findings


def known_projects(data: Path) -> list[Path]:
    from p2pmods.builds.projects.known.projects_file import saved_directories  # This is slow to load.

    return saved_directories(data)
