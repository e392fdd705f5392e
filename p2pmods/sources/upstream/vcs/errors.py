"""Classify the error messages of the `go` command, and keep version control away from internal hosts.

An error's class says what happened. Separately, `is_skippable` says whether `go` ignores it while it searches the
prefixes of an import path for a module (`queryPrefixModules` in cmd/go/internal/modload). It ignores:

- every failure to find the repository, including any response to `?go-get=1` and GOVCS (`lookupDirect` in modfetch),
- every failure to resolve a given version or branch (`codeRepo.Stat`), and
- a failed `git ls-remote` if the repository's URL responds with 404 or 410 (`gitRepo.loadRefs`). The message does not
  show that; see `VersionControl._is_skipped_by_go`.
"""

from __future__ import annotations

import os
import re
import socket
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.base.errors import printable
from p2pmods.base.suggested_commands import quoted, suggest
from p2pmods.base.util.host_text import without_escapes, without_middle, without_secrets
from p2pmods.base.util.redact import redact_urls
from p2pmods.go.gomod.patterns import PathMatcher, Patterns
from p2pmods.sources.upstream.errors import (
    AccessDenied,
    BrokenSettings,
    InvalidImportPath,
    InvalidRevision,
    LoginRejected,
    UnknownHost,
    Unreachable,
    UpstreamFailed,
    UpstreamNotFound,
    UpstreamRefused,
    UpstreamUnavailable,
    WrongMajorVersion,
)
from p2pmods.sources.upstream.net.internal_addresses import is_fake_address, is_internal_address, is_internal_name
from p2pmods.sources.upstream.net.web_routes import Site, WebRoutes

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Mapping


SOURCE: Final = "version control"
_MAX_CHARS_BEFORE_HINT: Final = 250  # `go` prints only the start of an error, and the hint must fit
_INTERNAL_RULE: Final = "which is allowed only for modules in GOPRIVATE or GONOPROXY"
_URL: Final = re.compile(r"(?:([a-z+]+)://)?(?:[^/]*@)?(\[[^\]]*\]|[^/:]*)", re.IGNORECASE)


class InternalHostGuard:
    """Keeps version control away from internal hosts, except for paths in `allowed`, the user's private patterns.

    An attacker may choose a module path, and `go` would connect to its host from inside this network (SSRF). So the
    host of the path is resolved and checked before `go` runs, and the host of the repository in the `go-import` tag
    is checked afterward. DNS rebinding, or a tag that points to an internal host, can still cause one blind `GET
    …/info/refs`, but nothing from its response is served.
    """

    def __init__(
        self,
        allowed: PathMatcher | None = None,
        *,
        environ: Mapping[str, str] | None = None,
        routes: WebRoutes | None = None,
        resolve: Callable[[str], Awaitable[Iterable[str]]] | None = None,
    ) -> None:
        self._allowed = allowed or Patterns()
        self._routes = routes or WebRoutes(os.environ if environ is None else environ)
        self._resolve = resolve or resolve_host

    def is_exempt(self, path: str) -> bool:
        """Return whether module `path` may come from any host."""
        return self._allowed.matches(path)

    async def check(self, path: str) -> None:
        """Raise UpstreamRefused if the host of module `path` is internal and `path` is not in `allowed`.

        A name that does not resolve is left for `go` to report.
        """
        if self._allowed.matches(path):
            return
        try:
            await self._check_host("https", path.partition("/")[0])
        except UpstreamRefused as error:
            error.is_skippable = "/" not in path  # A probe for the bare host must not hide a typo in a private path.
            raise

    async def check_url(self, url: str, path: str) -> None:
        """Like `check`, for the repository `url` (or `git@host:path`) that was used for module `path`."""
        match = _URL.match(url)
        if match and not self._allowed.matches(path):
            await self._check_host((match[1] or "ssh").lower(), match[2].lower().rstrip("."))

    def login_advice(self, path: str, patterns: str) -> str:
        """Return the advice to show after a Git authentication error. `patterns` is the user's GOPRIVATE.

        If `path` is not yet private, the advice is to add it to GOPRIVATE. The `go` command would need that even
        without the node, because the checksum database has no private modules.
        """
        if self._allowed.matches(path):
            return (
                f"to let git use your credentials, build with `{suggest('run -- go ...')}` or enable vcs_credentials"
            )
        patterns = ",".join(filter(None, [patterns, "/".join(path.split("/")[:2])]))
        return f"if the repository is private, run `go env -w GOPRIVATE={quoted(patterns)}`"

    async def _check_host(self, scheme: str, host: str) -> None:
        _refuse_internal(host, [host])
        is_proxied = scheme == "https" and self._is_always_proxied(host)
        if host and not is_proxied:
            _refuse_internal(host, await self._resolve(host))

    def _is_always_proxied(self, host: str) -> bool:
        site = Site(host)
        return all(route.proxy_for(site) is not None for route in self._routes.candidates(site))


def _refuse_internal(host: str, addresses: Iterable[str]) -> None:
    advice = "if you trust this host, add the module's path to GOPRIVATE"
    for text in addresses:
        if is_internal_name(text):
            raise UpstreamRefused(SOURCE, f"{host} is an internal host name, {_INTERNAL_RULE}", advice=advice)
        if is_internal_address(text) and (text == host or not is_fake_address(text)):
            reason = f"{host} resolves to the internal address {text}, {_INTERNAL_RULE}"
            raise UpstreamRefused(SOURCE, reason, advice=advice)


async def resolve_host(host: str) -> list[str]:
    """Return the addresses of `host`, or an empty list if it does not resolve."""
    try:
        results = await trio.socket.getaddrinfo(host, 443, type=socket.SOCK_STREAM)
    except OSError:
        return []
    return [str(entry[4][0]) for entry in results]


_MAX_MESSAGE_CHARS: Final = 800


class NeedsNewerGo(UpstreamUnavailable):
    """The module requires a newer Go than the installed one. `needed` is the required version."""

    @property
    def needed(self) -> str:
        match = _NEWER_GO.search(self.reason)
        return match[1] if match else ""


_NEWER_GO: Final = re.compile(r"requires go >= ([0-9][0-9A-Za-z.]*)")

_NO_GIT: Final = re.compile(r"executable file not found")

_GO_GET_FAILURE: Final = re.compile(r'unrecognized import path "[^"]*": (?:reading \S+: (?P<status>[0-9]{3}) )?')
_REFUSALS: Final = {"401": LoginRejected, "403": AccessDenied, "451": UpstreamRefused}
_SKIPPABLE: Final = re.compile(r"unrecognized import path|GOVCS disallows|protocol found for|: invalid version: ")
_NO_LOGIN: Final = re.compile(r"could not read (username|password)", re.IGNORECASE)

# What `go` itself concludes. These messages quote names that the user chose, which may look like any other error.
_VERDICTS: Final[tuple[tuple[type[UpstreamFailed], re.Pattern[str]], ...]] = tuple(
    (kind, re.compile(words))
    for kind, words in (
        (InvalidImportPath, r'invalid \S+ import path "|invalid version control suffix|: malformed module path'),
        (InvalidImportPath, r"no modules on example\.net|rsc\.io is not a module"),
        (WrongMajorVersion, r"module path must match major version"),
        (InvalidRevision, r"(unknown|ambiguous) revision |invalid pseudo-version|must match|is not a tag\)"),
        (InvalidRevision, r"(module paths?|missing \S*go\.mod) .*at revision "),
        (UpstreamNotFound, r"no matching versions|cannot contain module|parsing (\S*go\.mod|\S+\.mod):"),
        (UpstreamNotFound, r"malformed file path|file name collision|(file|source tree) too large \("),
        (UpstreamNotFound, r"go\.mod files must have lowercase names|downloaded zip file too large"),
    )
)
_PROGRAM_FAILURE: Final = re.compile(r"exit status [0-9]|signal: ")

# The error class for messages from `go`, Git, curl and SSH in the C locale. The first match wins.
_ERROR_PATTERNS: Final[tuple[tuple[type[UpstreamFailed], re.Pattern[str]], ...]] = tuple(
    (kind, re.compile(words, re.IGNORECASE))
    for kind, words in (
        (NeedsNewerGo, _NEWER_GO.pattern),
        (UpstreamUnavailable, _NO_GIT.pattern),
        (UpstreamNotFound, r"404 not found|410 gone|returned error: 4(04|10)"),
        # `git daemon` has no logins, and says this about a repository that is gone.
        (UpstreamRefused, r"GOVCS disallows|transport '[^']*' not allowed|repository not exported"),
        (LoginRejected, r"401 unauthorized|returned error: 401|authentication fail|basic: access denied"),
        (LoginRejected, rf"{_NO_LOGIN.pattern}|unable to get password|host key verific"),
        (LoginRejected, r"permission denied( \(|, please)|\n\s*permission denied"),  # from SSH, not from a disk
        (LoginRejected, r"SAML SSO|single sign-on|(key|token|password) (has |is )?expired"),
        (LoginRejected, r"account (is|has been) (suspended|blocked|deactivated)"),
        (AccessDenied, r"403 forbidden|returned error: 403|access denied|permission to .* denied|IP allow list"),
        (UpstreamRefused, r"permission denied"),
        (UpstreamUnavailable, r"returned error: 4[0-9]{2}"),
        (
            Unreachable,
            r"no such host|could not resolve|failure in name resolution|server misbehaving|no route to host",
        ),
        (Unreachable, r"connection (refused|reset|timed out|closed)|failed to connect|couldn't connect|unreachable"),
        (Unreachable, r"i/o timeout|operation timed out|operation too slow|tls handshake|x509:|unable to access"),
        (Unreachable, r"unexpected eof|early eof|hung up unexpectedly|returned error: 5[0-9]{2}|50[0-9] [a-z]+"),
        (Unreachable, r"banner exchange: .*broken pipe"),  # A tunnel has closed before SSH could greet the server.
        (UpstreamNotFound, r"repository\s+not found|not appear to be a git repository|could not be found"),
        (UpstreamNotFound, r"repository .*does not exist|cannot find repository|no such repository"),
        (UpstreamNotFound, r"unknown revision|no matching versions|couldn't find remote ref|not a valid object"),
        (UpstreamUnavailable, rf"{_PROGRAM_FAILURE.pattern}|https fetch"),
        (UpstreamNotFound, r"not found|invalid version|no go-import meta tag|unrecognized import path"),
    )
)
_PATHS_AND_URLS: Final = re.compile(r"(?<!\S)(?!i/o\b)\S*/\S*")  # removed before matching
_SSH_FAILED: Final = "fatal: Could not read from remote repository."  # follows the message of SSH, if it has one
_NOISE: Final = (
    "go: downloading",
    "Please make sure you have the correct access rights",
    "Permission denied, please try again",
    "and the repository exists",
    _SSH_FAILED,
    "Confirm the import path",
    "If this is a private repository, see",
)
_DECORATION: Final = re.compile(r"(?:remote:)?[\W_]*")  # an empty line, or the frame of a banner
# The prefix that `go` puts before a program's output: the module, which the caller already names, and the command.
_GO_PREFIX: Final = re.compile(
    r"\A(?:go: )?(?:(?:[^\s:]+@|module )[^\s:]+: )?"
    r"(?:(?:invalid version: )?(?:git|hg|svn|bzr|fossil) .*: exit status \d+:\n)?"
)


_AUTH_FAILURE: Final = re.compile(
    r"could not read (username|password)|authentication failed|access denied|permission denied|repository not found"
    r"|401 unauthorized|403 forbidden|returned error: 40[13]",
    re.IGNORECASE,
)
_IN_DIRECTORY: Final = re.compile(r" in …[^\s:]*")
_SETTINGS_SYMPTOM: Final = re.compile(
    r" certificate[ :]| CA cert |x509: "
    r"|bad config|bad owner or permissions"
    r"|cannot (run|exec) |: (command )?not found"
    rf"|^{re.escape(_SSH_FAILED)}",
    re.IGNORECASE,
)
_FROM_HOST: Final = re.compile(r"remote: |returned error: |reading \S+: [0-9]{3} |git-upload-pack")
_HTTPS_HOST: Final = re.compile(r"""(?:unable to access '|Get ")https://(?:[^/\s]*@)?([^/?\s]+)""")
_CLIENT_ERROR: Final = re.compile(r"(returned error:|reading \S+:) 4[0-9]{2}")
_SERVER_ERROR: Final = re.compile(r"(returned error:|reading \S+:) 5[0-9]{2}")
_HOST_SYMPTOM: Final = re.compile(r"remote: |remote error: |ERROR: |read: connection reset|unexpected EOF")
_PROXY_REFUSAL: Final = re.compile(
    r"(code|response|returned error:|reading \S+:) 407|Proxy Authentication Required"
    r"|rejected by the SOCKS5 server|username/password authentication failed"
)


def is_proxy_refusal(failure: UpstreamFailed) -> bool:
    """Return whether a web proxy has asked for a login, or has rejected one."""
    return _PROXY_REFUSAL.search(failure.reason) is not None


def is_outage(failure: UpstreamFailed) -> bool:
    """Return whether `failure` shows that the host is unreachable or failing. The first matching row wins.

    | The failure is                                       | Outage |
    | a refusal, "not found" or another 4xx status         | no     |
    | a 5xx status                                         | yes    |
    | one that Git, SSH or TLS settings can cause          | no     |
    | a failed connection, or another error from the host  | yes    |
    | anything else, such as a missing Git                 | no     |
    """
    if not isinstance(failure, UpstreamUnavailable) or _CLIENT_ERROR.search(failure.reason):
        return False
    if _SERVER_ERROR.search(failure.reason):
        return True
    if _SETTINGS_SYMPTOM.search(failure.reason):
        return False
    return isinstance(failure, Unreachable) or _HOST_SYMPTOM.search(failure.reason) is not None


async def blame_settings(
    failure: UpstreamFailed, path: str, is_healthy: Callable[[str], Awaitable[bool]]
) -> UpstreamFailed:
    """Return BrokenSettings if the `failure` of module `path` only looks like an outage, and otherwise `failure`.

    The message is not enough. Git can report a wrong CA file, an expired certificate and a captive portal in the
    same words, and `ssh -q` reports nothing. So the node tests the host with its own trusted certificates.
    """
    if not isinstance(failure, UpstreamUnavailable) or _FROM_HOST.search(failure.reason):
        return failure
    if not _SETTINGS_SYMPTOM.search(failure.reason):
        return failure
    named = _HTTPS_HOST.search(failure.reason)
    host = named[1] if named else path.partition("/")[0]
    if not await is_healthy(host):
        return failure
    advice = f"check your settings for Git, SSH and certificates, because the node can reach {host}"
    return BrokenSettings(SOURCE, failure.reason, advice=advice, is_skippable=failure.is_skippable)


def classify_error(
    text: str, directory: str, auth_advice: str = "", environ: Mapping[str, str] | None = None
) -> UpstreamFailed:
    """Return the error for `text`, which is the `Error` field or the stderr of the `go` command.

    The temporary `directory` is removed from the message, and so are credentials, including those in `environ`. If
    authentication may have failed, the error carries `auth_advice`, which is empty if the user's own were in use.
    """
    text = _IN_DIRECTORY.sub("", without_escapes(text).replace(directory, "…"))
    message = _summarize(text, environ) or "the `go` command failed with no error message"
    if _NO_GIT.search(text):
        message = f"git is not installed: {message}"
    advice = auth_advice if _AUTH_FAILURE.search(text) else ""
    if advice:
        message = f"cannot access the repository: {printable(message, _MAX_CHARS_BEFORE_HINT)}"
    kind = _error_class(text)
    if advice and _NO_LOGIN.search(text):
        kind = UpstreamNotFound  # Hosts ask an anonymous client to log in to any repository that does not exist.
    elif auth_advice and issubclass(kind, AccessDenied):
        kind = UpstreamRefused  # The user's login has not been tried.
    elif _NO_LOGIN.search(text):
        advice = "confirm the import path was entered correctly, and if the repository is private, log in to its host"
    # `go` must not take an outage for a missing version. But it does skip a path whose host it cannot ask for the
    # repository, so that `go get -u` works without that host.
    is_skippable = (_GO_GET_FAILURE if kind is Unreachable else _SKIPPABLE).search(text) is not None
    return kind(SOURCE, message, advice=advice, is_skippable=is_skippable)


def _summarize(text: str, environ: Mapping[str, str] | None) -> str:
    """Return the lines of `text` that say something, as one line that is safe to print."""
    output = _GO_PREFIX.sub("", text)
    if _quotes_others(text):  # The messages of `go` itself have no secrets, and need their commit hashes.
        output = without_secrets(output, environ)
    lines = dict.fromkeys(" ".join(line.split()) for line in redact_urls(output).splitlines())
    summary = "; ".join(line for line in lines if not (line.startswith(_NOISE) or _DECORATION.fullmatch(line)))
    if not summary and _SSH_FAILED in lines:
        summary = _SSH_FAILED
    return printable(without_middle(summary, _MAX_MESSAGE_CHARS), _MAX_MESSAGE_CHARS)


def _quotes_others(text: str) -> bool:
    """Return whether a message of `go` includes the output of a program or the response of a host."""
    return _PROGRAM_FAILURE.search(text) is not None or "server response:" in text


def _error_class(text: str) -> type[UpstreamFailed]:
    if go_get := _GO_GET_FAILURE.search(text):
        if not go_get["status"] and "dial tcp: lookup " in text:
            return UnknownHost
        # The host has responded, so it is not unreachable, whatever the body says.
        if go_get["status"] in ("404", "410"):
            return UpstreamNotFound
        if go_get["status"] in _REFUSALS:
            return _REFUSALS[go_get["status"]]
        if go_get["status"] or re.search(r"read: connection reset|unexpected EOF", text):
            return UpstreamUnavailable
    if not _quotes_others(text):
        for kind, pattern in _VERDICTS:
            if pattern.search(text):
                return kind
    plain = _PATHS_AND_URLS.sub(" ", text)
    return next((kind for kind, pattern in _ERROR_PATTERNS if pattern.search(plain)), UpstreamUnavailable)
