"""`p2pmods logs` shows the end of the service's log, and follows it without losing or repeating a line."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from p2pmods.cli.commands.lifecycle.logs import new_lines
from p2pmods.cli.installer.service.log_file import LOG_FILE, MAX_LOG_SIZE, BoundedLog
from p2pmods.cli.installer.service.settings import ServiceSettings, write_settings
from tests.cli.runner import p2pmods_in_process

if TYPE_CHECKING:
    from pathlib import Path


def logs(data: Path, content: bytes, *flags: str) -> list[str]:
    write_settings(ServiceSettings({"data": str(data)}, {}, is_background=True))
    (data / LOG_FILE).write_bytes(content)
    done = p2pmods_in_process("logs", "--data", data, *flags)
    assert (done.status, done.err) == (0, "")
    return done.out.splitlines()


def test_the_last_lines_are_shown_in_readable_form(tmp_path: Path) -> None:
    event = {"event": "failed to notify seed", "level": "warning", "timestamp": "2026-06-15T12:00:00Z", "tries": 3}
    content = f"first\n{json.dumps(event)}\nlast\n".encode()
    formatted, last = logs(tmp_path, content, "-n", "2")
    assert (formatted[:9], formatted[20:], last) == ("2026-06-1", "warning: failed to notify seed tries=3", "last")
    assert logs(tmp_path, content, "-n", "0") == []


def test_a_damaged_log_cannot_control_the_terminal(tmp_path: Path) -> None:
    damaged = [b"\x1b[2J\xff", b"[" * 100_000, b"7", b"[]", b'{"timestamp": 1}', b'{"timestamp": "0001-01-01"}']
    lines = logs(tmp_path, b"\n".join(damaged) + b"\n")
    assert len(lines) == len(damaged)
    assert all(line.isprintable() and len(line) < 5000 for line in lines)


def test_following_survives_the_shortening_of_the_log(tmp_path: Path) -> None:
    log, count = tmp_path / LOG_FILE, 3 * MAX_LOG_SIZE // 1000
    follower, seen = new_lines(log, b""), []
    with BoundedLog(log) as file:
        for number in range(count):
            file.write(f"{number:999}")
            if number % 100 == 0:  # In the middle of a line.
                seen += next(follower)
            file.write("\n")
    assert [int(line) for line in [*seen, *next(follower)]] == list(range(count))
