"""Removes GONOPROXY=p2pmods from Go's env file once the node is no longer the only proxy in it.

That value makes `go` request private modules through GOPROXY. After `go env -w GOPROXY=…`, it would send their paths
to the new proxy. The guard removes only that value, and `p2pmods on` restores it. If the user has added patterns to
the value, they stay along with those of GOPRIVATE, and the list is the user's own from then on.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.ticks import next_tick
from p2pmods.base.system.files import read_regular
from p2pmods.config.state.setup_record import TOKEN_PATTERN
from p2pmods.config.values.pattern_normalization import is_via_node, without_via_node
from p2pmods.go.gocmd.settings import MAX_ENV_FILE_SIZE, parse_env_file
from p2pmods.node.control.verdict import go_report

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from p2pmods.go.gocmd.settings import GoSettings

log = structlog.get_logger()

POLL_INTERVAL: Final = 1.0  # Seconds between checks while the file has the line.
IDLE_INTERVAL: Final = 5.0  # Seconds otherwise. An idle node wakes this often anyway.
SETTLE_DELAY: Final = 0.3  # Seconds for which the file must be unchanged, because `go env -w` takes no lock.
_STRICT_URL: Final = re.compile(rf"http://(127\.0\.0\.1|\[::1\]|localhost):[0-9]+/{TOKEN_PATTERN}")
_OWN_LINE: Final = re.compile(rb"^GONOPROXY=.*\n?", re.MULTILINE)


class GonoproxyGuard:
    """Watches the env `file` of `settings` for the node on `data`, which listens at `url`."""

    def __init__(self, data: Path, url: str, settings: GoSettings, file: Path | None) -> None:
        self._data = data
        self._url = url
        self._settings = settings
        self._file = file
        self._has_failed = False
        self.has_removed_line = False  # whether the line is missing because this node has removed it

    async def run(self) -> None:
        while self._file is not None:
            saved = self._settings.current()[0].saved
            if "GONOPROXY" in saved:
                self.has_removed_line = False
            if self._is_exposed(saved):
                await self._remove_gonoproxy(self._file)
            interval = POLL_INTERVAL if is_via_node(saved.get("GONOPROXY", "")) else IDLE_INTERVAL
            await trio.sleep_until(next_tick(interval))

    def _is_exposed(self, saved: Mapping[str, str]) -> bool:
        goproxy = saved.get("GOPROXY", "")
        # A strict URL may also be this node's next address, or that of another node, which then owns GONOPROXY.
        if not is_via_node(saved.get("GONOPROXY", "")) or _STRICT_URL.fullmatch(goproxy):
            return False
        go = go_report(self._data, saved, self._url)
        return go["set_up"] and not go["strict"]

    async def _remove_gonoproxy(self, file: Path) -> None:
        try:
            content = await trio.to_thread.run_sync(read_regular, file, MAX_ENV_FILE_SIZE)
            await trio.sleep(SETTLE_DELAY)
            if self._is_exposed(parse_env_file(content)) and await trio.to_thread.run_sync(
                remove_line, file, content, self._settings.get("GOPRIVATE")
            ):
                self.has_removed_line = True
                log.warning("removed GONOPROXY from Go's settings, because the node is no longer the only proxy")
        except OSError as error:
            if not self._has_failed:  # `status` keeps reporting the leak.
                log.warning("failed to remove GONOPROXY from Go's settings", reason=error.strerror)
            self._has_failed = True


def remove_line(file: Path, expected: bytes, goprivate: str = "") -> bool:
    """Remove the line if the file still has the `expected` content, and return whether it did. Raises OSError.

    Editing in place keeps the file's mode and links, and leaves another writer far less time than `go env -u` would.
    """
    saved = parse_env_file(expected)
    rest = without_via_node(saved.get("GONOPROXY", "").strip(), saved.get("GOPRIVATE", "").strip(), goprivate)
    line = f"GONOPROXY={rest}\n".encode(errors="surrogateescape") if rest else b""
    content = _OWN_LINE.sub(lambda _: line, expected)
    with file.open("r+b") as stream:
        if content == expected or stream.read(len(expected) + 1) != expected:
            return False
        stream.seek(0)
        stream.write(content)
        stream.truncate()
    return True
