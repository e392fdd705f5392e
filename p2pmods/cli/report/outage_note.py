"""Tell the user once, while a command runs, that the upstream is unreachable and which sources are used instead."""

from __future__ import annotations

import contextlib
import sys
import threading
from typing import TYPE_CHECKING

from p2pmods.base.errors import UserError, printable
from p2pmods.cli.terminal.output import echo_err
from p2pmods.cli.terminal.progress import PROGRESS_INTERVAL

if TYPE_CHECKING:
    from collections.abc import Iterator

    from p2pmods.cli.client.sessions import ProxySession


@contextlib.contextmanager
def reporting_outage(session: ProxySession) -> Iterator[None]:
    """Print the node's outage message as soon as it detects an outage during the block."""
    from p2pmods.base.logs import CLEAR_LINE, may_rewrite_lines

    ended = threading.Event()

    def poll() -> None:
        with contextlib.suppress(UserError):  # Stop polling if the node has exited.
            while not ended.wait(PROGRESS_INTERVAL):
                if text := session.progress().get("outage"):  # Older nodes omit this key.
                    if may_rewrite_lines():
                        sys.stderr.write(CLEAR_LINE)
                    echo_err(f"p2pmods: {printable(text)}")
                    return

    threading.Thread(target=poll, name="outage", daemon=True).start()
    try:
        yield
    finally:
        ended.set()
