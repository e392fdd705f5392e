"""A session: one command's use of a node, with a proxy URL of its own and a report of what came from where."""

from __future__ import annotations

import os
from dataclasses import dataclass
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final

from p2pmods.cli.client.control_api import NodeRefused, exchange
from p2pmods.cli.client.limits import LIMITS
from p2pmods.cli.terminal.output import with_retry_hint
from p2pmods.errors import UserError, printable
from p2pmods.gocmd.settings import GoSettings

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.config.private_lists import PrivateLists
    from p2pmods.gocmd.project import Project
    from p2pmods.gomod.h1 import GoSum
    from p2pmods.gomod.module import FileKey

FILES_PER_REQUEST: Final = 5_000  # files in one request to the node, which accepts 100,000


@dataclass(frozen=True, slots=True)
class ProxySession:
    """An open session: `url` is the GOPROXY value to use.

    `patterns` are those of the private paths that the node's swarms share, or that were published on it.
    """

    node: RunningNode
    token: str
    url: str
    patterns: str = ""

    def go_variables(self, environ: Mapping[str, str]) -> dict[str, str]:
        """What makes go in the shell `environ` ask the node for private modules too; nothing where none are shared.

        go asks no proxy for what is in GONOPROXY, and the checksum database for all that is not in GONOSUMDB.
        """
        if not self.patterns:
            return {}
        go = GoSettings(environ)
        known = go.get("GONOSUMDB") or go.get("GOPRIVATE")
        return {"GONOPROXY": "none", "GONOSUMDB": ",".join(filter(None, (known, self.patterns)))}

    def fetch(self, files: Sequence[FileKey]) -> Iterator[tuple[FileKey, str | None]]:
        """Have the node fetch these. Yields each one when it is held there, with None, or with why it failed."""
        for start in range(0, len(files), FILES_PER_REQUEST):
            some = {
                (key.module.path, key.module.version, key.kind.value): key
                for key in files[start:][:FILES_PER_REQUEST]
            }
            try:
                for path, version, kind, text in self.node.post_for_lines(
                    "fetch", {"session": self.token, "files": list(some)}
                ):
                    yield some[path, version, kind], None if text is None else reason_of(text)
            except NodeRefused as error:
                if error.status != HTTPStatus.NOT_FOUND:
                    raise
                for key in some.values():  # an older node, which runs since before an upgrade
                    yield key, self._ask_for(key)

    def _ask_for(self, key: FileKey) -> str | None:
        try:
            status, body = exchange(self.url, "GET", f"/{key.url_path}", {"Range": "bytes=0-0"}, None, LIMITS.upload)
        except OSError as error:
            return with_retry_hint(f"lost the connection to the node: {error}")
        return None if status in (200, 206) else reason_of(body.decode("utf-8", "replace")) or f"HTTP status {status}"

    def progress(self) -> dict[str, Any]:
        """What the command waits for now, and what it got: see Tally.progress."""
        now: dict[str, Any] = self.node.get(f"progress/{self.token}")
        return now

    def end(self, *, pass_on: bool = False) -> dict[str, Any]:
        """Close the session and return its report. `pass_on`: programs that still have its URL keep it."""
        report: dict[str, Any] = self.node.delete(f"sessions/{self.token}{'?pass_on' * pass_on}")
        return report


def open_session(
    node: RunningNode,
    go_sum: GoSum | None,
    origin: str | None,
    private: Iterable[PrivateLists] = (),
    *,
    is_offline: bool = False,
    environ: Mapping[str, str] | None = None,
    project: Project | None = None,
    is_launcher: bool = False,
    tells_why: bool = False,
    uses_reserve: bool = False,
) -> ProxySession:
    """Open a session, pinned to the hashes in `go_sum` (of the file `origin`) unless that is None.

    From then on the node names modules that match `private` to nobody. `is_offline`: it makes no outside request for
    the session. `environ`: the environment in which it fetches private modules. Its page lists `project`.
    `is_launcher`: go commands get sessions of their own; for those that it cannot see, `project` is fetched ahead.
    `tells_why`: the command is told only that something failed, as its last line will say why.
    `uses_reserve`: the node caches its files even when the disk is low on space.
    """
    private = tuple(private)
    answer = node.post(
        "sessions",
        {
            "go_sum": go_sum and bytes(go_sum).decode(),
            "origin": origin,
            "strict": True,
            "private": [lists.to_json() for lists in private],
            "closed": ",".join(str(lists.private) for lists in private if lists.is_explicit),
            "offline": is_offline,
            "environ": None if environ is None else dict(environ),
            "process": None if environ is None else os.getpid(),  # whose lease tells how long to keep it
            "build": list(map(str, project.required)) if project and is_launcher else [],
            "launcher": is_launcher,
            "tells_why": tells_why,
            "uses_reserve": uses_reserve,
            "project": project and project.directory,
            "selected": list(map(str, project.selected)) if project else [],
        },
    )
    if is_offline and answer.get("offline") is not True:
        raise UserError(
            "cannot run offline: the running node is an older version that would still contact the upstream"
            "\nhint: restart the node"
        )
    patterns = str(answer.get("patterns", ""))  # a node of an earlier version has none
    return ProxySession(node, str(answer["token"]), str(answer["url"]), patterns)


def reason_of(answer: str) -> str:
    """The node's error text in one line, without its prefix `p2pmods: NAME:`; a `hint:` stays on its own line."""
    lines = [printable(line, 300) for line in answer.splitlines() if line.strip()]
    advice = [line for line in lines[1:] if line.startswith("hint: ")]
    text = "; ".join([line for line in lines if line not in advice][:3])
    return "\n".join([text.removeprefix("p2pmods: ").partition(": ")[2] or text, *advice[:1]])
