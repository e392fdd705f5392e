"""Repeats a module's `go-import` tag to later runs of `go`, so that only the first one requests it from the host.

Each `go` process makes up to two `?go-get=1` requests for a module, and a list, an `.info` file and a zip take three
processes. `go` has no cache for the tag, but `go list -v` prints it. A later run gets a web proxy on loopback that
forwards nothing: it rejects HTTPS, and answers the plain request that follows under GOINSECURE. Git must not see that
proxy, so this needs the script in `git_wrapper.py`.
"""

from __future__ import annotations

import html
import math
import re
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final, NoReturn

import trio

from p2pmods.base.concurrency.race import Attempt, race
from p2pmods.base.util.bounded_dict import BoundedDict

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from p2pmods.base.concurrency.subprocesses import Completed
    from p2pmods.sources.upstream.proxy.client_env import ClientEnvironment

    _Start = Callable[[dict[str, str]], Awaitable[Completed]]

_FIELD: Final = rb'"([!#-\[\]-~]{0,1000})"'  # printable ASCII without spaces or escapes
_TAG: Final = rb'found meta tag vcs\.metaImport\{Prefix:%b, VCS:"(git)", RepoRoot:%b(?:, SubDir:%b)?\}' % (
    (_FIELD,) * 3
)
_LOG_LINE: Final = re.compile(rb'^get "[^"]*": .*\n', re.MULTILINE)
_MAX_TAGS: Final = 1000
_MAX_REQUEST: Final = 8192
_REQUEST_TIMEOUT: Final = 10.0  # seconds


class ImportTags:
    """The tags that each environment has received. They last for its command, or else for `lifetime` seconds."""

    def __init__(self, lifetime: float) -> None:
        self._lifetime = lifetime
        self._tags: BoundedDict[tuple[str, int], tuple[str, float]] = BoundedDict(_MAX_TAGS)

    async def run(
        self, path: str, client_env: ClientEnvironment | None, start: _Start, *, may_repeat: bool
    ) -> Completed:
        """Call `start`, which runs `go` for module `path` with the given extra variables. Raises OSError."""
        key = path, 0 if client_env is None else client_env.number
        tag, expiry = self._tags.get(key, ("", -math.inf))
        if may_repeat and trio.current_time() < expiry:
            result = await run_with_tag(path, tag, start)
        else:
            result = await start({})
            if result.status == 0 and (found := find_tag(result.stderr, path)):
                is_one_command = client_env is not None and client_env.is_one_command
                self._tags[key] = found, math.inf if is_one_command else trio.current_time() + self._lifetime
        return replace(result, stderr=_LOG_LINE.sub(b"", result.stderr))


def find_tag(stderr: bytes, path: str) -> str | None:
    """Return the content of the tag that a successful `go list -v` has used for `path`, if it can be repeated."""
    if path.partition("/")[0].replace(".", "").isdigit():  # `go` uses no web proxy for a loopback address.
        return None
    found = re.search(b'(?m)^get "%b": %b' % (re.escape(path.encode()), _TAG), stderr)
    return None if found is None else b" ".join(filter(None, found.groups())).decode()


async def run_with_tag(path: str, tag: str, run: _Start) -> Completed:
    """Call `run` with the variables that make `go` find `tag` for module `path`. Raises OSError."""
    requests = tuple(
        f"GET http://{name}{end}?go-get=1 ".encode() for name in (path, tag.split()[0]) for end in ("", "/")
    )
    response = f'HTTP/1.0 200 OK\r\n\r\n<meta name="go-import" content="{html.escape(tag)}">'.encode()

    async def respond(stream: trio.SocketStream) -> None:
        async with stream:
            with suppress(trio.BrokenResourceError), trio.move_on_after(_REQUEST_TIMEOUT):
                head = b""
                while b"\r\n\r\n" not in head and len(head) < _MAX_REQUEST and (data := await stream.receive_some()):
                    head += data
                await stream.send_all(response if head.startswith(requests) else b"HTTP/1.0 403 Forbidden\r\n\r\n")

    async def serve() -> NoReturn:
        await trio.serve_listeners(respond, [listener])

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    with listener.socket:
        proxy = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
        environ = {"HTTP_PROXY": proxy, "HTTPS_PROXY": proxy, "NO_PROXY": ","}
        environ |= {name.lower(): value for name, value in environ.items()}  # Releases differ in which they prefer.
        environ |= {"GOINSECURE": path, "GOAUTH": "off", "REQUEST_METHOD": ""}
        return await race([Attempt(lambda: run(environ), 0), Attempt(serve)])
