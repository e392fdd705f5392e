"""The client side of a session.

A session is one command's use of a node. It has its own proxy URL, and ends with a report of where each module came
from.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from p2pmods.base.errors import UserError, printable
from p2pmods.base.problems import Problem
from p2pmods.cli.client.control_api import NodeRefused, http_request
from p2pmods.cli.client.limits import LIMITS
from p2pmods.cli.terminal.output import with_retry_hint
from p2pmods.go.gocmd.settings import GoSettings
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from p2pmods.base.reports.sessions import ProgressReport, ServedReport, SessionReport
    from p2pmods.cli.client.control_api import RunningNode
    from p2pmods.config.values.private_lists import PrivateLists
    from p2pmods.go.gocmd.build_mode import BuildMode
    from p2pmods.go.gocmd.project import Project
    from p2pmods.go.gomod.h1 import GoSum

FILES_PER_REQUEST: Final = 5_000  # Files in one fetch request. The node accepts up to 100,000.


@dataclass(frozen=True, slots=True)
class ProxySession:
    """An open session on a node.

    `url` is the value to use for GOPROXY. `patterns` match the private module paths that the node's teams share or
    that were published on the node.
    """

    node: RunningNode
    token: str
    url: str
    patterns: str = ""

    def go_variables(self, environ: Mapping[str, str]) -> dict[str, str]:
        """Return the variables that make the `go` command request private modules from the node too.

        They are needed because `go` bypasses the proxy for paths in GONOPROXY, and queries the checksum database for
        every path that is not in GONOSUMDB. `environ` is the environment that `go` will run in. The result is empty
        if no private modules are shared.
        """
        if not self.patterns:
            return {}
        no_sumdb = GoSettings(environ).downloads().no_sumdb.text
        return {"GONOPROXY": "none", "GONOSUMDB": ",".join(filter(None, (no_sumdb, self.patterns)))}

    def fetch(self, files: Sequence[FileKey]) -> Iterator[tuple[FileKey, str | None]]:
        """Make the node download `files`. Yield each as it finishes, with its error message or None on success."""
        for start in range(0, len(files), FILES_PER_REQUEST):
            batch = {
                (key.module.path, key.module.version, key.kind.value): key
                for key in files[start:][:FILES_PER_REQUEST]
            }
            try:
                for path, version, kind, text in self.node.post_streaming(
                    "fetch", {"session": self.token, "files": list(batch)}
                ):
                    yield batch[path, version, kind], None if text is None else parse_error_text(text)
            except NodeRefused as error:
                if error.status != HTTPStatus.NOT_FOUND:
                    raise
                for key in batch.values():  # A node from before an upgrade lacks the fetch route.
                    yield key, self._fetch_one(key)

    def _fetch_one(self, key: FileKey) -> str | None:
        """Make the node download one file by requesting its first byte. Return None on success, or else the error."""
        try:
            status, body = http_request(
                self.url, "GET", f"/{key.url_path}", {"Range": "bytes=0-0"}, None, LIMITS.upload_timeout
            )
        except OSError as error:
            return with_retry_hint(f"lost the connection to the node: {error}")
        return (
            None
            if status in (200, 206)
            else parse_error_text(body.decode("utf-8", "replace")) or f"HTTP status {status}"
        )

    def served(self) -> tuple[dict[FileKey, int], set[str]]:
        """Return the size of each file that the session has served, and the private module paths among them."""
        served: ServedReport = self.node.get(f"served/{self.token}")
        sizes = {
            FileKey(ModuleVersion(path, version), FileKind(kind)): length
            for path, version, kind, length in served["files"]
        }
        return sizes, set(served["private"])

    def progress(self) -> ProgressReport:
        """Return what the command is waiting for and what it has received so far."""
        progress: ProgressReport = self.node.get(f"progress/{self.token}")
        return progress

    def end(self, *, keep_for_descendants: bool = False) -> SessionReport:
        """Close the session and return its report.

        With `keep_for_descendants`, the session stays open while programs that the command started are still using
        it.
        """
        report: SessionReport = self.node.delete(f"sessions/{self.token}{'?pass_on' * keep_for_descendants}")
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
    mode: BuildMode | None = None,
    is_launcher: bool = False,
    reports_failures: bool = False,
    uses_reserve: bool = False,
) -> ProxySession:
    """Open a session on `node`.

    - `go_sum` has the hashes that the session's files must match, if any, and `origin` names the file that they came
      from.
    - `private` lists patterns of module paths that the node must not reveal to anyone from now on.
    - `is_offline` forbids upstream requests for this session.
    - `environ` is the environment in which the node downloads private modules.
    - `project` is the project that the dashboard lists, and `mode` is how it is built.
    - `is_launcher` means that this command starts `go` commands, which get sessions of their own. For those that the
      node cannot identify, it prefetches `project`.
    - `reports_failures` means that this command's summary explains failures, so the node tells `go` only that a
      request failed.
    - `uses_reserve` makes the node cache the session's files even when disk space is low.

    Raises UserError if the request fails, or if the node is too old to honor `is_offline`.
    """
    private = tuple(private)
    response = node.post(
        "sessions",
        {
            "go_sum": go_sum and bytes(go_sum).decode(),
            "origin": origin,
            "strict": True,
            "private": [lists.to_json() for lists in private],
            # The patterns in this command's own `private` setting.
            "closed": ",".join(str(lists.private) for lists in private if lists.is_explicit),
            "offline": is_offline,
            "goproxy": None if environ is None else GoSettings(environ).get("GOPROXY"),
            "environ": None if environ is None else dict(environ),
            # The node keeps `environ` while this process holds a node lease.
            "process": None if environ is None else os.getpid(),
            "build": list(map(str, project.required)) if project and is_launcher else [],
            "launcher": is_launcher,
            "tells_why": reports_failures,
            "uses_reserve": uses_reserve,
            "project": project and project.directory,
            "toolchain": GoSettings(os.environ).get("GOTOOLCHAIN") if project else "",
            "mode": mode and mode.to_json(),
            "selected": list(map(str, project.selected)) if project and not project.files.is_vendored else [],
        },
    )
    is_confirmed: bool = response.get("offline", False)
    if is_offline and not is_confirmed:
        raise UserError(
            "cannot run offline: the running node is an older version that would still contact the upstream"
            "\nhint: restart the node"
        )
    patterns = response.get("patterns", "")  # Older nodes omit this key.
    return ProxySession(node, response["token"], response["url"], patterns)


def parse_error_text(body: str) -> str:
    """Reduce an error response to one line, without its `p2pmods: NAME:` prefix.

    A hint stays on a line of its own.
    """
    problem = Problem.parse(body.strip())
    text = "; ".join([printable(line, 300) for line in problem.text.splitlines() if line.strip()][:3])
    return str(Problem(text.removeprefix("p2pmods: ").partition(": ")[2] or text, printable(problem.hint, 300)))
