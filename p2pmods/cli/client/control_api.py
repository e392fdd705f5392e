"""Find the node that runs on a data directory, and call its control API on loopback."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import sys
from base64 import b64encode
from dataclasses import dataclass
from typing import IO, TYPE_CHECKING, Any, Final
from urllib.parse import quote, urlencode, urlsplit

from p2pmods.cli.client.limits import LIMITS, CommandLimits
from p2pmods.cli.terminal.output import HINT, with_retry_hint
from p2pmods.config.secret_files import MAX_NODE_FILE, NODE_FILE
from p2pmods.errors import UserError, printable, words
from p2pmods.gomod.urls import parse_url
from p2pmods.store.datadir.fs import elsewhere, is_ours, stream_regular

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from pathlib import Path

MAX_ANSWER: Final = 256 << 20  # bytes; `check` for a hundred thousand modules needs far less
BLOCK: Final = 256 << 10  # bytes of an upload that are sent at once
MAX_HINTS: Final = 3  # hints that are kept of one error
MAX_PID: Final = 2**31 - 1  # C's int, as kill(2) takes it


@dataclass(frozen=True, slots=True)
class RunningNode:
    """The content of node.json: process id, API base URL without a trailing slash, control token.

    Raises ValueError for values that no node can have written.
    """

    pid: int
    api: str
    token: str
    peer: str | None
    node_id: str
    is_lasting: bool = True  # it does not end with this command

    def __post_init__(self) -> None:
        if not 0 <= self.pid <= MAX_PID or parse_url(self.api).scheme != "http":
            raise ValueError("invalid process ID or node address")
        if not all(text.isascii() and text.isprintable() for text in (self.api, self.token)):
            raise ValueError("invalid characters in the address or token")

    def get(self, path: str, query: Mapping[str, str] | None = None) -> Any:
        """GET /-/api/v1/`path` and return the answer's JSON. Raises NodeRefused for a status other than 200."""
        return self._ask("GET", path + (f"?{urlencode(query, quote_via=quote)}" if query else ""), None)

    def post(self, path: str, body: object, *, deadline: float = LIMITS.answer) -> Any:
        """POST JSON, otherwise as `get`."""
        return self._ask("POST", path, json.dumps(body).encode(), deadline)

    def post_for_lines(self, path: str, body: object) -> Iterator[Any]:
        """POST JSON, and yield each line of the answer's JSON as it comes, however long that takes."""
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        data = json.dumps(body).encode()
        try:
            with _response(self.api, "POST", f"/-/api/v1/{path}", headers, data, None) as response:
                if response.status != 200:
                    raise NodeRefused(response.status, _reason(response.read(MAX_ANSWER)))
                yield from map(json.loads, response)
        except (OSError, ValueError) as error:
            node = f"the node (process {self.pid}, {self.api})"
            raise UserError(with_retry_hint(f"lost the connection to {node}: {words(error)}")) from error

    def delete(self, path: str) -> Any:
        """DELETE, otherwise as `get`."""
        return self._ask("DELETE", path, None)

    def upload(self, session: str, target: str, user: str, file: IO[bytes]) -> Any:
        """PUT the whole open file to `target` below the URL of a session, as `user`; otherwise as `get`."""
        credentials = b64encode(f"{user}:{self.token}".encode()).decode()
        size = os.fstat(file.fileno()).st_size
        headers = {"Authorization": f"Basic {credentials}", "Content-Length": str(size)}
        return self._answer_of("PUT", session, target, headers, file, LIMITS.upload)

    def _ask(self, method: str, path: str, body: bytes | None, deadline: float = LIMITS.answer) -> Any:
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        if body is None:
            del headers["Content-Type"]
        return self._answer_of(method, self.api, f"/-/api/v1/{path}", headers, body, deadline)

    def _answer_of(
        self,
        method: str,
        base: str,
        path: str,
        headers: Mapping[str, str],
        body: bytes | IO[bytes] | None,
        deadline: float,
    ) -> Any:
        try:
            status, answer = exchange(base, method, path, headers, body, deadline)
        except OSError as error:
            node = f"the node (process {self.pid}, {self.api})"
            advice = "try again; if the node still does not respond, terminate its process"
            raise UserError(f"{node} is not responding: {words(error)}{HINT}{advice}") from error
        if status not in (200, 201):
            raise NodeRefused(status, _reason(answer))
        try:
            return json.loads(answer)
        except (ValueError, RecursionError) as error:
            raise UserError(f"the node (process {self.pid}) returned invalid JSON for {path}") from error


class NodeRefused(UserError):
    """The node answered with an error; `status` is HTTP's."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(reason or f"the node returned HTTP {status}")
        self.status = status


def find_node(data: Path, limits: CommandLimits = LIMITS) -> RunningNode | None:
    """The node that runs on `data`; None without one, even if a dead node left a node.json.

    A CI cache may bring such a file from another machine; then its process id and port belong to other programs here.
    UserError when a node runs but does not answer.
    """
    node = read_node_file(data)
    if node is None or not _is_alive(node.pid):
        return None
    try:
        try:
            return node if _accepts_token(node, limits.first_look) else None
        except (TimeoutError, _Overloaded):
            from p2pmods.store.datadir.prepare import is_locked

            if not is_locked(data):
                return None  # the program that does not answer there is not a node
            return node if _accepts_token(node, limits.health) else None
    except TimeoutError as error:
        raise UserError(
            f"the node (process {node.pid}, {node.api}) is not responding\n"
            f"hint: try again, or terminate process {node.pid} to stop it"
        ) from error
    except _Overloaded as error:
        raise UserError(
            f"the node (process {node.pid}, {node.api}) is running, but it has too many connections to respond\n"
            f"hint: try again, or terminate process {node.pid} to stop it"
        ) from error
    except OSError:
        return None


class _Overloaded(Exception):
    """The server refused a request with a 503."""


def _accepts_token(node: RunningNode, deadline: float) -> bool:
    """Whether a node answers at this address and accepts this token. Raises OSError and _Overloaded."""
    status, answer = exchange(node.api, "GET", "/-/healthz", {}, None, deadline)
    if status == 200:
        headers = {"Authorization": f"Bearer {node.token}"}  # requests a session that does not exist
        status, answer = exchange(node.api, "GET", "/-/api/v1/sessions/none", headers, None, deadline)
    if status == 503:
        raise _Overloaded
    return status == 404 and _reason(answer) == "no such session"


def read_node_file(data: Path) -> RunningNode | None:
    """Read node.json, whether its node still runs or not."""
    other = elsewhere(data)  # a node writes it there when its disk is full
    directory = other if is_ours(other) and (other / NODE_FILE).is_file() else data
    try:
        with stream_regular(directory / NODE_FILE) as file:
            table = json.loads(file.read(MAX_NODE_FILE))
        peer = table["peer"]
        api = str(table["api"]).rstrip("/")
        return RunningNode(int(table["pid"]), api, str(table["token"]), peer and str(peer), str(table["node_id"]))
    except PermissionError as error:
        raise UserError(
            f"cannot read {data / NODE_FILE}: the node belongs to another user\n"
            "hint: use your own data directory with `--data DIR`"
        ) from error
    except (OSError, ValueError, KeyError, TypeError, OverflowError, RecursionError):
        return None


def exchange(
    base: str,
    method: str,
    target: str,
    headers: Mapping[str, str],
    body: bytes | IO[bytes] | None,
    deadline: float,
) -> tuple[int, bytes]:
    """One HTTP exchange with a node at `base` (never through a proxy). OSError when it fails."""
    with _response(base, method, target, headers, body, deadline) as response:
        return response.status, response.read(MAX_ANSWER)


@contextlib.contextmanager
def _response(
    base: str,
    method: str,
    target: str,
    headers: Mapping[str, str],
    body: bytes | IO[bytes] | None,
    deadline: float | None,
) -> Iterator[http.client.HTTPResponse]:
    """The head of the answer; its body can be read within the block. OSError when either fails."""
    parts = urlsplit(base)
    connection = http.client.HTTPConnection(parts.hostname or "", parts.port, timeout=deadline, blocksize=BLOCK)
    try:
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):  # a refusal may come before the body's end
            connection.request(method, parts.path.rstrip("/") + target, body, dict(headers))
        yield connection.getresponse()
    except http.client.HTTPException as error:
        raise ConnectionError(f"invalid HTTP response: {words(error)}") from error
    finally:
        connection.close()


def _reason(answer: bytes) -> str:
    """The text of an error answer: `{"error": …}` or plain text."""
    try:
        text = str(json.loads(answer)["error"])
    except (ValueError, KeyError, TypeError, RecursionError):
        text = answer.strip().decode("utf-8", "backslashreplace")
    return HINT.join(printable(part, 500) for part in text.split(HINT, MAX_HINTS) if part)


def _is_alive(pid: int) -> bool:
    """Whether a process has this id. Windows would take two seconds to tell that nobody listens at its port."""
    if pid <= 0:
        return False
    if sys.platform == "win32":  # where os.kill(pid, 0) is a Ctrl-C
        import psutil

        return psutil.pid_exists(pid)
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except OSError:
        return True
    return True
