"""The user's credentials for https upstreams, from netrc, git and commands, as GOAUTH says.

go runs the commands of GOAUTH at its first request, and again after a 4xx answer, with the URL and that answer. A
node lives longer than a go command: it notices changes of netrc and GOAUTH, and keeps the output of the commands
until an upstream rejects it. netrc, GOAUTH and what its commands print are read as cmd/go/internal/auth reads them.
"""

from __future__ import annotations

import base64
import contextlib
import re
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.concurrency.subprocesses import Overrun, run_bounded
from p2pmods.errors import printable, words
from p2pmods.store.datadir.fs import stream_regular
from p2pmods.system.programs import look_path

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from p2pmods.upstream.proxy.response import ResponseHead


MAX_NETRC: Final = 1 << 20

Headers = tuple[tuple[str, str], ...]  # (name, value) of headers with credentials; never logged or shown


def basic_auth(login: str, password: str) -> str:
    """The value of an Authorization header."""
    return "Basic " + base64.b64encode(f"{login}:{password}".encode()).decode("ascii")


def authorization(value: str) -> Headers:
    """Headers with a single Authorization."""
    return (("Authorization", value),)


def parse_netrc(text: str) -> dict[str, Headers]:
    """Machine (`host`, `host:port` or `host/path`) → headers; the first entry of a machine wins.

    As in cmd/go/internal/auth, each line is read in pairs of words, `macdef` skips to the next empty line, and
    `default` credentials are never used.
    """
    found: dict[str, Headers] = {}
    entry: dict[str, str] = {}
    in_macro = False
    for line in text.split("\n"):
        if in_macro:
            in_macro = line != ""
            continue
        words = line.split()
        pairs = list(zip(words[::2], words[1::2], strict=False))
        for key, value in pairs:
            if key == "machine":
                entry = {key: value}
            elif key in ("login", "password"):
                entry[key] = value
            in_macro = in_macro or key == "macdef"
            if len(entry) == 3:
                value = basic_auth(entry["login"], entry["password"])
                found.setdefault(entry["machine"].removesuffix("/"), authorization(value))
                entry = {}
        if len(words) % 2 and words[-1] == "default":
            break
    return found


def netrc_path(environ: Mapping[str, str], home: Path, *, windows: bool) -> Path:
    """`$NETRC`, or `_netrc` (Windows, when it exists) or `.netrc` in the home directory."""
    if named := environ.get("NETRC"):
        return Path(named)
    legacy = home / "_netrc"
    return legacy if windows and legacy.exists() else home / ".netrc"


def read_netrc(path: Path) -> dict[str, Headers]:
    """Parse the file; empty when it cannot be read, as for go."""
    try:
        with stream_regular(path) as file:
            return parse_netrc(file.read(MAX_NETRC).decode("utf-8", "replace"))
    except OSError:
        return {}


def has_credentials_below(credentials: Mapping[str, Headers], place: str) -> bool:
    """Whether there are credentials for a path below `place` (`host[:port]/path`)."""
    return any(one.startswith(f"{place.rstrip('/')}/") for one in credentials)


def find_credentials(credentials: Mapping[str, Headers], place: str) -> Headers:
    """The headers for `place` (`host[:port]/path`): those of its longest prefix of whole path elements."""
    prefix = place.rstrip("/")
    while prefix not in credentials:
        prefix, slash, _ = prefix.rpartition("/")
        if not slash:
            return ()
    return credentials[prefix]


_WORD: Final = re.compile(r"\s*(?:'([^']*)'|\"([^\"]*)\"|([^\s'\"]\S*))")  # cmd/internal/quoted.Split
_URL: Final = re.compile(r"(?:[A-Za-z][A-Za-z0-9+.-]*://|/)[^\x00-\x20\x7f]*")
_NAME: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_CONTROL: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
# Headers that a command may not set: net/http ignores them, or they belong to a single request.
_OURS: Final = frozenset(
    {"host", "connection", "content-length", "transfer-encoding", "trailer", "range", "if-range", "accept-encoding"}
)


@dataclass(frozen=True, slots=True)
class Method:
    """A source of credentials: `netrc`, `git` with the directory to run it in, or a `command` with its arguments."""

    kind: str
    words: tuple[str, ...] = ()


def parse_goauth(text: str) -> tuple[Method, ...]:
    """The methods, highest precedence first; none for `off`. Raises ValueError for a value that go rejects."""
    methods = tuple(_parse_method(part.strip()) for part in (text or "netrc").split(";"))
    if all(method.kind != "off" for method in methods):
        return methods
    if len(methods) > 1:
        raise ValueError("off cannot be combined with other authentication methods")
    return ()


def _parse_method(text: str) -> Method:
    kind, *rest = text.split() or [""]
    if not kind:
        raise ValueError("empty command")
    if kind in ("off", "netrc"):
        return Method(kind)
    if kind != "git":
        return Method("command", _split(text))
    if len(rest) != 1 or not Path(rest[0]).is_absolute() or not Path(rest[0]).is_dir():
        raise ValueError("git requires the absolute path of an existing directory")
    return Method(kind, (rest[0],))


def _split(text: str) -> tuple[str, ...]:
    words, end = [], 0
    while end < len(text):
        found = _WORD.match(text, end)
        if found is None:
            raise ValueError("unterminated quoted string")
        words.append(next(word for word in found.groups() if word is not None))
        end = found.end()
    return tuple(words)


def parse_credentials(output: bytes) -> dict[str, Headers]:
    """Place (a URL without https://) → headers, from a command's output: URL lines, an empty line, header lines, an
    empty line, and so on. Raises ValueError, whose text quotes nothing of the output."""
    *lines, rest = output.decode("latin-1").split("\n")
    if rest:
        raise ValueError("output does not end with a newline")
    lines.reverse()
    found: dict[str, Headers] = {}
    while lines:
        places = [_parse_place(line) for line in _take_block(lines)]
        headers = [_parse_header(line) for line in _take_block(lines)]
        found |= dict.fromkeys(places, tuple(header for header in headers if header[0].lower() not in _OURS))
    return found


def _take_block(lines: list[str]) -> list[str]:
    block: list[str] = []
    while lines:
        if not (line := lines.pop()):
            return block
        block.append(line)
    raise ValueError("output is missing a blank line")


def _parse_place(line: str) -> str:
    if not _URL.fullmatch(line):
        raise ValueError("output has an invalid URL line")
    return place_of(line)


def place_of(url: str) -> str:
    """The key for credentials, as in netrc: `host[:port]/path`."""
    return url.removeprefix("https://").rstrip("/")


def _parse_header(line: str) -> tuple[str, str]:
    name, colon, value = line.partition(": ")
    if not colon or not _NAME.fullmatch(name) or _CONTROL.search(value.strip()):
        raise ValueError("output has an invalid header line")
    return name, value.strip()


def format_answer(head: ResponseHead) -> bytes:
    """The status line and headers of an answer, for a command's standard input."""
    lines = [f"HTTP/1.1 {head.status} {head.phrase}"]
    lines += [f"{'-'.join(part.capitalize() for part in name.split('-'))}: {v}" for name, v in head.headers.items()]
    return "\n".join([*lines, "", ""]).encode("latin-1")


def parse_git_credential(output: bytes) -> tuple[str, str]:
    """The URL prefix and the Authorization value in the output of `git credential fill`. Raises ValueError."""
    pairs = (line.strip().partition("=") for line in output.decode("utf-8", "replace").split("\n"))
    said = {key: value for key, equals, value in pairs if equals}
    if not said.get("protocol") or not said.get("host"):
        raise ValueError("output has no protocol or host")
    path = f"/{said['path'].lstrip('/')}" if said.get("path") else ""
    value = basic_auth(said.get("username", ""), said.get("password", ""))
    return f"{said['protocol']}://{said['host']}{path}", value


DEADLINE: Final = 60.0  # seconds for a command when no client waits; it may ask the user something
MAX_OUTPUT: Final = 1 << 20
MAX_PLACES: Final = 1000  # URL prefixes kept from one command; the next answer beyond that replaces them
MAX_COMMANDS: Final = 8
FRESH: Final = 60.0  # seconds before the commands are run without a URL again

log = structlog.get_logger()


class GoAuth:
    """Finds headers by place (`host[:port]/path`). Requests for other nodes may only use `known`."""

    def __init__(
        self,
        environ: Mapping[str, str],
        setting: Callable[[], str] = str,
        *,
        netrc: Mapping[str, Headers] | None = None,
    ) -> None:
        """`setting` returns the current GOAUTH, "" for go's default. `netrc` replaces the file."""
        self._environ = environ
        self._setting = setting
        self._fixed_netrc = netrc
        self._text: str | None = None
        self._methods: tuple[Method, ...] = ()
        self._problem = ""
        self._netrc: Mapping[str, Headers] = {}
        self._netrc_seen: tuple[int, ...] = ()
        self._command_output: dict[Method, dict[str, Headers]] = {}
        self._asked = False  # whether the commands were run without a URL
        self._asked_at = 0.0
        self._unconfirmed: dict[str, tuple[str, bytes]] = {}  # by place, credentials of git to approve or reject
        self._credentials: dict[str, Headers] = {}
        self._logged: set[tuple[str, str]] = set()
        self._one_at_a_time = trio.Lock()
        self._limiter = trio.CapacityLimiter(MAX_COMMANDS)

    def known(self) -> Mapping[str, Headers] | None:
        """The credentials known without running a command; None while a command has still to be run."""
        self._reload_settings()
        is_known = self._asked or all(method.kind != "command" for method in self._methods)
        return self._credentials if is_known and not self._problem else None

    async def prepare(self) -> Mapping[str, Headers]:
        """The credentials for a request of the user; runs the commands if needed.

        Raises ValueError for a GOAUTH that go rejects.
        """
        known = self.known()
        if self._problem:
            raise ValueError(self._problem)
        if known is not None:
            return known
        async with self._one_at_a_time:
            if not self._asked:
                await self._run_commands()
        return self._credentials

    async def renew(self, url: str, answer: ResponseHead, sent: Headers) -> Headers | None:
        """New credentials after a 4xx `answer` from `url` to a request with the headers `sent`; None without any."""
        self._reload_settings()
        if self._problem or all(method.kind == "netrc" for method in self._methods):
            return None
        # When a login expires, many requests get a 401 at once: the lock makes the command ask the user only once.
        async with self._one_at_a_time if answer.status == 401 else self._limiter:
            found = find_credentials(self._credentials, place_of(url))
            if found != sent:
                return found
            if self._asked and trio.current_time() - self._asked_at > FRESH:
                await self._run_commands()
            await self._run_commands(url, format_answer(answer))
            found = find_credentials(self._credentials, place_of(url))
        return None if found == sent else found

    async def confirm(self, url: str, status: int) -> None:
        """Tell git's credential helpers whether the upstream accepted their credentials for `url`."""
        for place, (directory, output) in list(self._unconfirmed.items()):
            if f"{place_of(url)}/".startswith(f"{place}/") and status in (200, 401):
                del self._unconfirmed[place]
                verb = "approve" if status == 200 else "reject"
                with contextlib.suppress(ValueError, Overrun, OSError):
                    await self._run(["git", "credential", verb], stdin=output, directory=directory)

    async def _run_commands(self, url: str = "", answer: bytes = b"") -> None:
        """Run all commands, with `url` or without. If one fails, its earlier output stays in use."""
        for method in reversed(self._methods):
            try:
                if method.kind == "command":
                    output = await self._run([*method.words, *([url] if url else [])], stdin=answer)
                    found = parse_credentials(output)
                elif method.kind == "git" and url:
                    found = await self._ask_git(url, method.words[0])
                else:
                    continue
            except (ValueError, Overrun, OSError) as error:
                self._log_failure(method, words(error))
            else:
                before = self._command_output.get(method, {}) if url else {}
                self._command_output[method] = {**before, **found} if len(before) < MAX_PLACES else found
        if not url:
            self._asked, self._asked_at = True, trio.current_time()
        self._merge_methods()

    def _log_failure(self, method: Method, reason: str) -> None:
        """Log each failure once, without the command's arguments and output, which may contain a secret."""
        name = "git" if method.kind == "git" else printable(Path(method.words[0]).name)
        if (name, reason) not in self._logged:
            self._logged.add((name, reason))
            log.warning("failed to get credentials from GOAUTH command", command=name, reason=reason)

    async def _ask_git(self, url: str, directory: str) -> dict[str, Headers]:
        output = await self._run(["git", "credential", "fill"], stdin=f"url={url}\n".encode(), directory=directory)
        prefix, value = parse_git_credential(output)
        if not url.startswith(prefix):
            raise ValueError("the credentials are for a different URL")
        self._unconfirmed[place_of(prefix)] = directory, output
        return {place_of(prefix): authorization(value)}

    async def _run(self, command: Sequence[str], *, stdin: bytes, directory: str | None = None) -> bytes:
        """The output of a program with the user's environment. Raises ValueError, Overrun, OSError."""
        program = look_path(command[0], self._environ)
        if program is None:
            raise ValueError("command not found")
        done = await run_bounded(
            [program, *command[1:]],
            cwd=None if directory is None else Path(directory),
            env=self._environ,
            deadline=DEADLINE,
            max_output=MAX_OUTPUT,
            stdin=stdin,
            may_leave_some=True,  # such as git-credential-cache--daemon
        )
        if done.status != 0:
            raise ValueError(f"exit status {done.status}")
        return done.stdout

    def _reload_settings(self) -> None:
        """Reload GOAUTH and netrc if they have changed."""
        text = self._setting()
        if text != self._text:
            self._text, self._command_output, self._logged, self._asked, self._problem = text, {}, set(), False, ""
            try:
                self._methods = parse_goauth(text)
            except ValueError as error:
                self._methods, self._problem = (), str(error)
            self._netrc, self._netrc_seen = {}, ()
            self._merge_methods()
        if any(method.kind == "netrc" for method in self._methods):
            self._reload_netrc()

    def _reload_netrc(self) -> None:
        if self._fixed_netrc is not None:
            if self._netrc is not self._fixed_netrc:
                self._netrc = self._fixed_netrc
                self._merge_methods()
            return
        try:
            is_windows = sys.platform == "win32"
            home = self._environ.get("USERPROFILE" if is_windows else "HOME") or Path.home()
            path = netrc_path(self._environ, Path(home), windows=is_windows)
            status = path.stat()
        except (OSError, RuntimeError):  # no file, or no home directory
            if self._netrc_seen:
                self._netrc_seen, self._netrc = (), {}
                self._merge_methods()
            return
        seen = (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
        if seen != self._netrc_seen:
            self._netrc_seen, self._netrc = seen, read_netrc(path)
            self._merge_methods()

    def _merge_methods(self) -> None:
        """Merge the credentials of all methods. The first in GOAUTH wins, even if it has no headers for a place."""
        table: dict[str, Headers] = {}
        for method in reversed(self._methods):
            table |= self._netrc if method.kind == "netrc" else self._command_output.get(method, {})
        self._credentials = {place: headers for place, headers in table.items() if headers}
