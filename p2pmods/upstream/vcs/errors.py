"""Why version control failed, or is not asked: the go command's texts as errors, and hosts inside this network."""

from __future__ import annotations

import os
import re
import socket
from typing import TYPE_CHECKING, Final

import trio

from p2pmods.errors import printable
from p2pmods.gomod.patterns import PathMatcher, Patterns
from p2pmods.hints import hint
from p2pmods.upstream.errors import (
    Unreachable,
    UpstreamFailed,
    UpstreamNotFound,
    UpstreamRefused,
    UpstreamUnavailable,
)
from p2pmods.upstream.net.local_network import is_fake_address, is_inside_address, is_inside_name
from p2pmods.upstream.net.web_proxy import net_proxies

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Mapping


_SOURCE: Final = "version control"
_MAX_WORDS_BEFORE_HINT: Final = 250  # characters; `go` prints only the start of an error, and the hint must fit
_INTERNAL_RULE: Final = "which is allowed only for modules in GOPRIVATE or GONOPROXY"
_URL: Final = re.compile(r"(?:([a-z+]+)://)?(?:[^/]*@)?(\[[^\]]*\]|[^/:]*)", re.IGNORECASE)


class HostRule:
    """Keeps version control away from hosts inside this network. `allowed`, the user's private patterns, are exempt.

    A stranger may choose a module path, and `go` would connect to its host from inside this network. So the host of
    the path is resolved and checked before the go command runs, and the host of the repository that a `go-import` tag
    named afterwards. A name that changes its address in between, or a tag that points inside, can still cause one
    blind `GET …/info/refs`, but nothing of its answer is delivered.
    """

    def __init__(
        self,
        allowed: PathMatcher | None = None,
        *,
        environ: Mapping[str, str] | None = None,
        resolve: Callable[[str], Awaitable[Iterable[str]]] | None = None,
    ) -> None:
        self._allowed = allowed or Patterns()
        self._proxies = net_proxies(os.environ if environ is None else environ)
        self._resolve = resolve or resolve_host

    async def check(self, path: str) -> None:
        """Raises UpstreamRefused when the host of module `path` is inside. Unknown names pass, for go to report."""
        if not self._allowed.matches(path):
            await self._check_host("https", path.partition("/")[0])

    async def check_url(self, url: str, path: str) -> None:
        """As `check`, for the repository at `url` (also `git@host:path`) that was used for module `path`."""
        found = _URL.match(url)
        if found and not self._allowed.matches(path):
            await self._check_host((found[1] or "ssh").lower(), found[2].lower().rstrip("."))

    def cure_for_login(self, path: str, patterns: str) -> str:
        """The advice that follows git's error, for a user who may have a login, and whose GOPRIVATE is `patterns`.

        go itself would need that setting too, as the checksum database knows no private module.
        """
        if self._allowed.matches(path):
            return f"to let git use your credentials, build with `{hint('run -- go ...')}` or enable vcs_credentials"
        patterns = ",".join(filter(None, [patterns, "/".join(path.split("/")[:2])]))
        return f"if the repository is private, run `go env -w GOPRIVATE={patterns}`"

    async def _check_host(self, scheme: str, host: str) -> None:
        _refuse_inside(host, [host])
        is_proxied = scheme == "https" and self._proxies.proxy_for(scheme, host, None) is not None
        if host and not is_proxied:
            _refuse_inside(host, await self._resolve(host))


def _refuse_inside(host: str, addresses: Iterable[str]) -> None:
    advice = "if you trust this host, add the module's path to GOPRIVATE"
    for text in addresses:
        if is_inside_name(text):
            raise UpstreamRefused(_SOURCE, f"{host} is an internal host name, {_INTERNAL_RULE}", advice=advice)
        if is_inside_address(text) and (text == host or not is_fake_address(text)):
            reason = f"{host} resolves to the internal address {text}, {_INTERNAL_RULE}"
            raise UpstreamRefused(_SOURCE, reason, advice=advice)


async def resolve_host(host: str) -> list[str]:
    """The addresses of a name; empty when it does not resolve."""
    try:
        found = await trio.socket.getaddrinfo(host, 443, type=socket.SOCK_STREAM)
    except OSError:
        return []
    return [str(entry[4][0]) for entry in found]


SOURCE: Final = "version control"

_MAX_WORDS: Final = 400


class NeedsNewerGo(UpstreamUnavailable):
    """The module requires a newer Go than our go command; `needed` is that version."""

    @property
    def needed(self) -> str:
        found = _NEWER_GO.search(self.reason)
        return found[1] if found else ""


_NEWER_GO: Final = re.compile(r"requires go >= ([0-9][0-9A-Za-z.]*)")

_NO_GIT: Final = re.compile(r"executable file not found")

# The first match counts. Messages of go, git, curl and ssh in the C locale.
_MEANINGS: Final[tuple[tuple[type[UpstreamFailed], re.Pattern[str]], ...]] = tuple(
    (kind, re.compile(words, re.IGNORECASE))
    for kind, words in (
        (NeedsNewerGo, _NEWER_GO.pattern),
        (UpstreamUnavailable, _NO_GIT.pattern),
        (UpstreamNotFound, r"404 not found|410 gone|returned error: 4(04|10)"),
        (UpstreamRefused, r"401 unauthorized|403 forbidden|returned error: 40[13]|GOVCS disallows"),
        (UpstreamRefused, r"transport '[^']*' not allowed|authentication failed|permission denied|host key verific"),
        (
            Unreachable,
            r"no such host|could not resolve|failure in name resolution|server misbehaving|no route to host",
        ),
        (Unreachable, r"connection (refused|reset|timed out|closed)|failed to connect|couldn't connect|unreachable"),
        (Unreachable, r"i/o timeout|operation timed out|operation too slow|tls handshake|x509:|unable to access"),
        (Unreachable, r"unexpected eof|early eof|hung up unexpectedly|returned error: 5[0-9]{2}|50[0-9] [a-z]+"),
        (UpstreamNotFound, r"could not read username|repository not found|not appear to be a git repository"),
        (
            UpstreamNotFound,
            r"unknown revision|no matching versions|not found|couldn't find remote ref|invalid version",
        ),
        (UpstreamNotFound, r"no go-import meta tag|unrecognized import path|not a valid object"),
    )
)
_NAMES: Final = re.compile(r"(?<!\S)(?!i/o\b)\S*/\S*")  # paths and URLs, removed before matching
_NOISE: Final = (
    "go: downloading",
    "Please make sure",
    "Permission denied, please try again",
    "and the repository exists",
    "fatal: Could not read from remote",
    "Confirm the import path",
    "If this is a private repository, see",
)
# What go puts before the words of a program: the module, which the caller names, and the command.
_BEFORE: Final = re.compile(
    r"\A(?:go: )?(?:(?:[^\s:]+@|module )[^\s:]+: )?"
    r"(?:(?:invalid version: )?(?:git|hg|svn|bzr|fossil) .*: exit status \d+:\n)?"
)


_NO_LOGIN: Final = re.compile(
    r"could not read (username|password)|authentication failed|access denied|permission denied|repository not found"
    r"|401 unauthorized|403 forbidden|returned error: 40[13]",
    re.IGNORECASE,
)


def explain(text: str, directory: str, login: str = "") -> UpstreamFailed:
    """The error for `text` (`Error` or stderr of the go command), with our `directory` removed from its message.

    Its advice is `login` if the host may have wanted one.
    """
    text = re.sub(rf" in {re.escape(directory)}[^\s:]*", "", text).replace(directory, "…")
    lines = [line.strip() for line in _BEFORE.sub("", text).split("\n")]
    told = "; ".join(line for line in dict.fromkeys(lines) if line and not line.startswith(_NOISE))
    words = printable(told, _MAX_WORDS) or "the `go` command failed with no error message"
    if _NO_GIT.search(text):
        words = f"git is not installed: {words}"
    advice = login if _NO_LOGIN.search(text) else ""
    if advice:
        words = f"cannot access the repository: {printable(words, _MAX_WORDS_BEFORE_HINT)}"
    plain = _NAMES.sub(" ", text)
    kinds = (kind for kind, pattern in _MEANINGS if pattern.search(plain))
    return next(kinds, UpstreamUnavailable)(SOURCE, words, advice=advice)
