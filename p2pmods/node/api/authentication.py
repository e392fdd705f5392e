"""Decides what a client may download, from the credential in its `Authorization` header.

A credential is a named token from the tokens file, or the `api_token` setting. It is sent as a Bearer token, or as
the password of Basic authentication with any user name. It is checked on every request, so revoking a token also
affects open connections.

No refusal here is a 404, because `go` would then send the module path, which may be private, to its next proxy.
"""

from __future__ import annotations

import binascii
import os
from base64 import b64decode
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import structlog

from p2pmods.base.concurrency.backoff import FailureLog
from p2pmods.base.httpd.message import Response, text
from p2pmods.base.system.file_watch import Reloading
from p2pmods.builds.sessions.session import Access
from p2pmods.config.state.tokens import API_TOKEN_NAME, PREFIX, hash_secret, read_tokens
from p2pmods.node.api.module_proxy_responses import NO_STORE

if TYPE_CHECKING:
    from pathlib import Path

    from p2pmods.base.httpd.message import Headers
    from p2pmods.config.state.tokens import Token
    from p2pmods.store.index.audit import AuditLog

# A server is often its clients' only proxy, so they are all `strict`: a temporary failure is not a 404.
ANONYMOUS: Final = Access(strict=True, is_remote=True, is_public_only=True)
CONTAINER: Final = replace(ANONYMOUS, is_container=True)
_CHALLENGES: Final = [("WWW-Authenticate", 'Basic realm="p2pmods"'), ("WWW-Authenticate", 'Bearer realm="p2pmods"')]
_FORWARDING_HEADERS: Final = ("forwarded", "x-forwarded-", "x-real-ip")  # prefixes of their names
NETRC_HINT: Final = "hint: add `machine HOST:PORT login NAME password TOKEN` to ~/.netrc, and use an https:// URL"

log = structlog.get_logger()


def unauthorized(message: str) -> Response:
    """Return a 401 response that asks for a token."""
    return text(401, f"p2pmods: {message}", [*_CHALLENGES, NO_STORE])


def basic_credentials(headers: Headers) -> tuple[str, str]:
    """Return the name and password from HTTP Basic authentication, or two empty strings."""
    scheme, _, encoded = headers.get("authorization", "").partition(" ")
    try:
        name, _, password = b64decode(encoded.strip(), validate=True).decode().partition(":")
    except (binascii.Error, ValueError):
        return "", ""
    return (name, password.strip()) if scheme.lower() == "basic" else ("", "")


def sent_secret(headers: Headers) -> str:
    """Return the request's Bearer token or Basic password, or "" if it has neither."""
    scheme, _, value = headers.get("authorization", "").partition(" ")
    return value.strip() if scheme.lower() == "bearer" else scheme and basic_credentials(headers)[1]


class Authenticator:
    """The valid credentials of a node. The constructor raises UserError if the tokens file is damaged.

    If the file is damaged later, no named token works until it is repaired, because the change may have been meant
    to revoke one.
    """

    def __init__(self, file: Path, audit: AuditLog, *, api_token: str | None, allow_anonymous: bool) -> None:
        self._path = file
        self._is_server = False  # whether there is or was a tokens file
        self._audit = audit
        self._allow_anonymous = allow_anonymous
        self._api = {hash_secret(api_token): _access(API_TOKEN_NAME, "private")} if api_token else {}
        self._file = Reloading(
            [file],
            lambda: read_tokens(file),
            on_problem=lambda problem: log.warning(
                "failed to reload the tokens file; rejecting all named tokens", reason=problem
            ),
        )
        self._set_tokens(self._file.value)
        self._rejections = FailureLog("rejected a request with an invalid or revoked token")

    def find(self, secret: str) -> Access | None:
        """Return the access that `secret` grants. The lookup is by hash, so its timing reveals nothing useful."""
        self._reload()
        digest = hash_secret(secret)
        return self._api.get(digest) or (None if self._file.problem else self._named.get(digest))

    def is_remote(self, headers: Headers) -> bool:
        """Return whether a reverse proxy forwarded the request to a node that uses named tokens.

        Such a request connects from loopback, but its client may be anyone. Revoking the last token or deleting the
        file does not open the node to it.
        """
        for name in headers:
            if name.startswith(_FORWARDING_HEADERS):
                self._reload()
                return self._is_server or self._file.problem is not None
        return False

    def access(self, headers: Headers, default: Access | None) -> Access | None:
        """Return the request's access, or None if it is refused.

        `default` applies on a listener that needs no credential. That listener ignores credentials other than named
        tokens, because `go` may send some that are meant for another server on the same host.
        """
        if "authorization" not in headers:
            return default or (ANONYMOUS if self._allow_anonymous else None)
        secret = sent_secret(headers)
        return self.find(secret) if default is None or secret.startswith(PREFIX) else default

    def refusal(self, headers: Headers, client: str, *, is_tls: bool) -> Response:
        """Return the response to a request for which `access` returned None."""
        self._reload()
        if "authorization" not in headers:
            if self._api and not (is_tls or self._named or self._file.problem):  # The token belongs in the path.
                return text(404, "not found: missing or invalid token\nhint: set GOPROXY to http://HOST:PORT/TOKEN")
            return unauthorized(f"this server requires a token\n{NETRC_HINT}")
        if self._file.problem and sent_secret(headers).startswith(PREFIX):
            message = "p2pmods: the server cannot read its tokens file\nhint: ask its operator to check the log"
            return text(503, message, [NO_STORE])
        self._rejections.failed("no such token", client=client)
        return unauthorized("the token is invalid or has been revoked\nhint: ask the server's operator for a new one")

    def _reload(self) -> None:
        if not self._file.refresh():
            return
        tokens = self._file.value
        for event, changed in (
            ("token_removed", self._tokens.difference(tokens)),
            ("token_loaded", set(tokens) - self._tokens),
        ):
            for token in changed:
                self._audit.token_changed(event, token.name, token.scope)
        self._set_tokens(tokens)
        log.info("reloaded the tokens file", tokens=len(tokens))

    def _set_tokens(self, tokens: list[Token]) -> None:
        self._is_server |= os.path.lexists(self._path)
        self._tokens = set(tokens)
        self._named = {token.sha256: _access(token.name, token.scope) for token in tokens}


def _access(name: str, scope: str) -> Access:
    return Access(strict=True, is_remote=True, is_public_only=scope != "private", token_name=name)
