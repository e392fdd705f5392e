"""Find the user's credentials for HTTPS upstreams in netrc, Git and helper commands, as configured by GOAUTH.

The `go` command runs the GOAUTH commands before its first request, and again after a 4xx response, passing them the
URL and that response. A node lives longer than a `go` command, so it watches netrc and GOAUTH for changes, and caches
the output of the commands until an upstream rejects it. netrc, GOAUTH and the commands' output are parsed in the same
way as in cmd/go/internal/auth.

Credentials are keyed by *URL prefix*: `host[:port][/path]`, without the scheme.
"""

from __future__ import annotations

import base64
import contextlib
import math
import re
import sys
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Final

import structlog
import trio

from p2pmods.base.concurrency.request_context import current_context
from p2pmods.base.concurrency.subprocesses import LimitExceeded, run_bounded
from p2pmods.base.concurrency.waiting_clients import has_waiting_command
from p2pmods.base.errors import describe_error, printable
from p2pmods.base.system.file_watch import Reloading
from p2pmods.base.system.programs import look_path
from p2pmods.go.gocmd.release import GoRelease, selected_release
from p2pmods.sources.upstream.net.web_routes import command_release
from p2pmods.store.datadir.fs import stream_regular

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from p2pmods.sources.upstream.proxy.response_classification import ResponseHead


MAX_NETRC_SIZE: Final = 1 << 20

Headers = tuple[tuple[str, str], ...]  # (name, value) pairs that contain credentials; never log or display them


def basic_auth(login: str, password: str) -> str:
    """Return the value of an Authorization header for HTTP basic authentication."""
    return "Basic " + base64.b64encode(f"{login}:{password}".encode()).decode("ascii")


def authorization(value: str) -> Headers:
    """Return `Headers` that consist of one Authorization header."""
    return (("Authorization", value),)


def parse_netrc(text: str) -> dict[str, Headers]:
    """Return the headers for each machine (`host`, `host:port` or `host/path`). A machine's first entry wins.

    As in cmd/go/internal/auth, each line is read as pairs of words, `macdef` skips to the next empty line, and
    `default` credentials are never used.
    """
    credentials: dict[str, Headers] = {}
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
                credentials.setdefault(entry["machine"].removesuffix("/"), authorization(value))
                entry = {}
        if len(words) % 2 and words[-1] == "default":
            break
    return credentials


def netrc_paths(environ: Mapping[str, str], *, windows: bool = sys.platform == "win32") -> list[Path]:
    """Return the places of the netrc file: `$NETRC` if set, else `_netrc` (on Windows) and `.netrc` at home."""
    if configured := environ.get("NETRC"):
        return [Path(configured)]
    try:
        home = Path(environ.get("USERPROFILE" if windows else "HOME") or Path.home())
    except RuntimeError:  # There is no home directory.
        return []
    return [home / "_netrc", home / ".netrc"] if windows else [home / ".netrc"]


def read_netrc(paths: Sequence[Path]) -> dict[str, Headers]:
    """Parse the first of these netrc files that exists. Raises OSError."""
    for path in paths:
        with contextlib.suppress(FileNotFoundError, NotADirectoryError), stream_regular(path) as file:
            return parse_netrc(file.read(MAX_NETRC_SIZE).decode("utf-8", "replace"))
    return {}


def has_credentials_below(credentials: Mapping[str, Headers], url_prefix: str) -> bool:
    """Return whether there are credentials for any path under `url_prefix`."""
    return any(key.startswith(f"{url_prefix.rstrip('/')}/") for key in credentials)


def find_credentials(credentials: Mapping[str, Headers], url_prefix: str, *, any_port: bool = False) -> Headers:
    """Return the headers for the longest match of `url_prefix`, comparing whole path elements, or () if none.

    With `any_port`, the last resort is an entry that has only the host's name.
    """
    prefix = url_prefix.rstrip("/")
    while prefix not in credentials:
        prefix, slash, last = prefix.rpartition("/")
        if not slash:
            host, _, port = last.rpartition(":")
            return credentials.get(host.strip("[]"), ()) if any_port and port.isdigit() else ()
    return credentials[prefix]


_WORD: Final = re.compile(r"\s*(?:'([^']*)'|\"([^\"]*)\"|([^\s'\"]\S*))")  # cmd/internal/quoted.Split
_URL: Final = re.compile(r"(?:[A-Za-z][A-Za-z0-9+.-]*://|/)[^\x00-\x20\x7f]*")
_NAME: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_CONTROL: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
# Headers that a command may not set, because net/http ignores them or they are specific to one request.
_RESERVED_HEADERS: Final = frozenset(
    {"host", "connection", "content-length", "transfer-encoding", "trailer", "range", "if-range", "accept-encoding"}
)


@dataclass(frozen=True, slots=True)
class AuthMethod:
    """One entry of GOAUTH: `netrc`, `git` with its working directory, or a `command` with its arguments."""

    kind: str
    args: tuple[str, ...] = ()


def parse_goauth(text: str) -> tuple[AuthMethod, ...]:
    """Return the methods in order of precedence, or none for `off`.

    Raises ValueError if `go` would reject the value.
    """
    methods = tuple(_parse_method(part.strip()) for part in (text or "netrc").split(";"))
    if all(method.kind != "off" for method in methods):
        return methods
    if len(methods) > 1:
        raise ValueError("off cannot be combined with other authentication methods")
    return ()


def _parse_method(text: str) -> AuthMethod:
    kind, *rest = text.split() or [""]
    if not kind:
        raise ValueError("empty command")
    if kind in ("off", "netrc"):
        return AuthMethod(kind)
    if kind != "git":
        return AuthMethod("command", _split(text))
    if len(rest) != 1 or not Path(rest[0]).is_absolute() or not Path(rest[0]).is_dir():
        raise ValueError("git requires the absolute path of an existing directory")
    return AuthMethod(kind, (rest[0],))


def _split(text: str) -> tuple[str, ...]:
    words, end = [], 0
    while end < len(text):
        match = _WORD.match(text, end)
        if match is None:
            raise ValueError("unterminated quoted string")
        words.append(next(word for word in match.groups() if word is not None))
        end = match.end()
    return tuple(words)


def parse_credentials(output: bytes) -> dict[str, Headers]:
    """Parse the output of a GOAUTH command into the headers for each URL prefix.

    The output repeats this pattern: URL lines, an empty line, header lines, an empty line. Raises ValueError, whose
    message never quotes the output.
    """
    *lines, rest = output.decode("latin-1").split("\n")
    if rest:
        raise ValueError("output does not end with a newline")
    lines.reverse()
    credentials: dict[str, Headers] = {}
    while lines:
        url_prefixes = [_parse_url_line(line) for line in _take_block(lines)]
        headers = [_parse_header(line) for line in _take_block(lines)]
        credentials |= dict.fromkeys(
            url_prefixes, tuple(header for header in headers if header[0].lower() not in _RESERVED_HEADERS)
        )
    return credentials


def _take_block(lines: list[str]) -> list[str]:
    block: list[str] = []
    while lines:
        if not (line := lines.pop()):
            return block
        block.append(line)
    raise ValueError("output is missing a blank line")


def _parse_url_line(line: str) -> str:
    if not _URL.fullmatch(line):
        raise ValueError("output has an invalid URL line")
    return url_prefix_for(line)


def url_prefix_for(url: str) -> str:
    """Return the key under which the credentials for `url` are stored: `host[:port]/path`, as in netrc."""
    return url.removeprefix("https://").rstrip("/")


def _parse_header(line: str) -> tuple[str, str]:
    name, colon, value = line.partition(": ")
    if not colon or not _NAME.fullmatch(name) or _CONTROL.search(value.strip()):
        raise ValueError("output has an invalid header line")
    return name, value.strip()


def format_response(head: ResponseHead) -> bytes:
    """Format the status line and headers of a response for a command's standard input."""
    lines = [f"HTTP/1.1 {head.status} {head.phrase}"]
    lines += [f"{'-'.join(part.capitalize() for part in name.split('-'))}: {v}" for name, v in head.headers.items()]
    return "\n".join([*lines, "", ""]).encode("latin-1")


def parse_git_credential(output: bytes) -> tuple[str, str]:
    """Return the URL prefix and Authorization value from the output of `git credential fill`. Raises ValueError."""
    pairs = (line.strip().partition("=") for line in output.decode("utf-8", "replace").split("\n"))
    fields = {key: value for key, equals, value in pairs if equals}
    if not fields.get("protocol") or not fields.get("host"):
        raise ValueError("output has no protocol or host")
    path = f"/{fields['path'].lstrip('/')}" if fields.get("path") else ""
    value = basic_auth(fields.get("username", ""), fields.get("password", ""))
    return f"{fields['protocol']}://{fields['host']}{path}", value


COMMAND_TIMEOUT: Final = 60.0  # seconds, while no client is waiting; the command may prompt the user
MAX_OUTPUT: Final = 1 << 20
MAX_URL_PREFIXES: Final = 1000  # cached per command; beyond that, its next output replaces them all
MAX_CONCURRENT_COMMANDS: Final = 8
REFRESH_INTERVAL: Final = 60.0  # minimum seconds between runs of the commands without a URL

log = structlog.get_logger()


class GoAuth:
    """Provides the credential headers for each URL prefix. Requests on behalf of peers may use only `cached`."""

    def __init__(
        self,
        environ: Mapping[str, str],
        setting: Callable[[], str] = str,
        *,
        netrc: Mapping[str, Headers] | None = None,
    ) -> None:
        """`setting` returns the current value of GOAUTH, or "" for Go's default. `netrc` replaces the netrc file."""
        self._environ = environ
        self._setting = setting
        self._last_setting: str | None = None
        self._methods: tuple[AuthMethod, ...] = ()
        self._setting_error = ""
        paths = netrc_paths(environ) if netrc is None else []
        self._netrc = Reloading(
            paths, lambda: dict(netrc or read_netrc(paths)), fallback=dict[str, Headers](), interval=0
        )
        self._command_output: dict[AuthMethod, dict[str, Headers]] = {}
        self._has_run = False  # whether the commands have been run without a URL
        self._last_run_at = 0.0
        self._has_spare_run = True  # see `_claim_run`
        # Credentials from Git that have yet to be approved or rejected, keyed by URL prefix.
        self._unconfirmed: dict[str, tuple[str, bytes]] = {}
        self._credentials: dict[str, Headers] = {}
        self._logged: set[tuple[str, str]] = set()
        self._lock = trio.Lock()
        self._limiter = trio.CapacityLimiter(MAX_CONCURRENT_COMMANDS)

    @property
    def matches_any_port(self) -> bool:
        """The `any_port` rule of the calling task's command, or else of the `go` command in this environment."""
        return (command_release() or self._release).logs_in_on_any_port

    @property
    def has_commands(self) -> bool:
        """Whether GOAUTH names a program, which may print other credentials when it is run again."""
        return any(method.kind != "netrc" for method in self._methods)

    @cached_property
    def _release(self) -> GoRelease:
        return selected_release(self._environ)

    def cached(self) -> Mapping[str, Headers] | None:
        """Return the credentials, or None if a command has to be run first or GOAUTH is invalid."""
        self._reload_settings()
        is_known = self._has_run or all(method.kind != "command" for method in self._methods)
        return self._credentials if is_known and not self._setting_error else None

    async def prepare(self) -> Mapping[str, Headers]:
        """Return the credentials for one of the user's own requests, running the commands if necessary.

        Raises ValueError if `go` would reject the value of GOAUTH, or if the calling task may not run a command.
        """
        known = self.cached()
        if self._setting_error:
            raise ValueError(self._setting_error)
        if known is not None:
            return known
        if not current_context().purpose.may_prompt:
            raise ValueError("its command is not run in the background")
        async with self._lock:
            if not self._has_run:
                await self._run_commands()
        return self._credentials

    async def renew(self, url: str, response: ResponseHead, sent: Headers) -> Headers | None:
        """Return new credentials after a 4xx `response` to a request for `url` with the headers `sent`, or None."""
        self._reload_settings()
        if self._setting_error or not self.has_commands or not current_context().purpose.may_prompt:
            return None
        # When a login expires, many requests get a 401 at once. The lock makes the command prompt the user only once.
        async with self._lock if response.status == 401 else self._limiter:
            found = find_credentials(self._credentials, url_prefix_for(url), any_port=self.matches_any_port)
            if found != sent:
                return found
            if not self._claim_run(response.status):
                return None
            if self._has_run and trio.current_time() - self._last_run_at > REFRESH_INTERVAL:
                await self._run_commands()
            await self._run_commands(url, format_response(response))
            found = find_credentials(self._credentials, url_prefix_for(url), any_port=self.matches_any_port)
        return None if found == sent else found

    def _claim_run(self, status: int) -> bool:
        """Return whether the calling task may run the commands after `status`. They may prompt the user.

        Work that no command is waiting for gets one run for each run of a command's request. Only a command's
        prefetch may run them for more, because some hosts answer 404 until they get a login for that path.
        """
        if has_waiting_command():
            self._has_spare_run = True
            return True
        is_prefetch = current_context().started_at < math.inf
        if is_prefetch and status != 401:
            return True
        has_spare_run, self._has_spare_run = self._has_spare_run, False
        return has_spare_run

    async def confirm(self, url: str, status: int) -> None:
        """Tell Git's credential helpers whether the upstream accepted their credentials for `url`."""
        for url_prefix, (directory, output) in list(self._unconfirmed.items()):
            if f"{url_prefix_for(url)}/".startswith(f"{url_prefix}/") and status in (200, 401):
                del self._unconfirmed[url_prefix]
                verb = "approve" if status == 200 else "reject"
                with contextlib.suppress(ValueError, LimitExceeded, OSError):
                    await self._run(["git", "credential", verb], stdin=output, directory=directory)

    async def _run_commands(self, url: str = "", response: bytes = b"") -> None:
        """Run all commands, passing them `url` if it is set. If a command fails, its earlier output stays in use."""
        for method in reversed(self._methods):
            try:
                if method.kind == "command":
                    output = await self._run([*method.args, *([url] if url else [])], stdin=response)
                    found = parse_credentials(output)
                elif method.kind == "git" and url:
                    found = await self._git_credential_fill(url, method.args[0])
                else:
                    continue
            except (ValueError, LimitExceeded, OSError) as error:
                self._log_failure(method, describe_error(error))
            else:
                previous = self._command_output.get(method, {}) if url else {}
                self._command_output[method] = {**previous, **found} if len(previous) < MAX_URL_PREFIXES else found
        if not url:
            self._has_run, self._last_run_at = True, trio.current_time()
        self._merge_methods()

    def _log_failure(self, method: AuthMethod, reason: str) -> None:
        """Log each failure once, without the command's arguments and output, which may contain a secret."""
        name = "git" if method.kind == "git" else printable(Path(method.args[0]).name)
        if (name, reason) not in self._logged:
            self._logged.add((name, reason))
            log.warning("failed to get credentials from GOAUTH command", command=name, reason=reason)

    async def _git_credential_fill(self, url: str, directory: str) -> dict[str, Headers]:
        output = await self._run(["git", "credential", "fill"], stdin=f"url={url}\n".encode(), directory=directory)
        prefix, value = parse_git_credential(output)
        if not url.startswith(prefix):
            raise ValueError("the credentials are for a different URL")
        self._unconfirmed[url_prefix_for(prefix)] = directory, output
        return {url_prefix_for(prefix): authorization(value)}

    async def _run(self, command: Sequence[str], *, stdin: bytes, directory: str | None = None) -> bytes:
        """Run a program in the user's environment and return its output.

        Raises ValueError, LimitExceeded or OSError.
        """
        program = look_path(command[0], self._environ)
        if program is None:
            raise ValueError("command not found")
        done = await run_bounded(
            [program, *command[1:]],
            cwd=None if directory is None else Path(directory),
            env=self._environ,
            timeout=COMMAND_TIMEOUT,
            max_output=MAX_OUTPUT,
            stdin=stdin,
            allow_daemons=True,  # such as git-credential-cache--daemon
        )
        if done.status != 0:
            raise ValueError(f"exit status {done.status}")
        return done.stdout

    def _reload_settings(self) -> None:
        """Reload GOAUTH and netrc if they have changed."""
        text = self._setting()
        if text != self._last_setting:
            self._last_setting, self._command_output, self._logged, self._has_run, self._setting_error = (
                text,
                {},
                set(),
                False,
                "",
            )
            try:
                self._methods = parse_goauth(text)
            except ValueError as error:
                self._methods, self._setting_error = (), str(error)
            self._merge_methods()
        if any(method.kind == "netrc" for method in self._methods) and self._netrc.refresh():
            self._merge_methods()

    def _merge_methods(self) -> None:
        """Merge the credentials of all methods.

        For each URL prefix, the first method in GOAUTH that lists it wins, even if it gives no headers.
        """
        table: dict[str, Headers] = {}
        for method in reversed(self._methods):
            table |= self._netrc.value if method.kind == "netrc" else self._command_output.get(method, {})
        self._credentials = {url_prefix: headers for url_prefix, headers in table.items() if headers}
