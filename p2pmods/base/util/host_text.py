"""Turn the error output of a host, of Git or of SSH into text that is safe to show and to paste into a ticket.

Such output may be colored, and may quote the credentials that were rejected. Nothing marks a token as one, so this
also hides other long random words, such as commit hashes. The result must still go through `printable`.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from p2pmods.base.util.redact import HIDDEN, redact_urls

if TYPE_CHECKING:
    from collections.abc import Mapping

MIN_SECRET_LENGTH: Final = 6  # A shorter value of a variable is probably a switch, such as `true`.

# The CSI and OSC sequences of ECMA-48.
_ESCAPE_SEQUENCE: Final = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b\n]*(?:\x07|\x1b\\)")
_SECRET_VARIABLE: Final = re.compile(r"TOKEN|PASSW|SECRET", re.IGNORECASE)
_URL_PASSWORD: Final = re.compile(r"://[^\s/:@]*:([^\s/]+)@")
_LABELED_SECRET: Final = re.compile(
    r"""(authorization:[ ](?:basic|bearer|token)[ ]
    | (?:token|password|secret|key)=
    | (?:(?:token|password|secret)["']?:|bearer)[ ](?=\S{0,64}[0-9])  # but not `invalid token: expired`
    )\S*[^\s;,]""",
    re.IGNORECASE | re.VERBOSE,
)
_WORD: Final = re.compile(r"[\w+-]{16,}=*", re.ASCII)
_TOKEN_PREFIX: Final = re.compile(r"gh[oprsu]_|github_pat_|gl(?:pat|cbt|dt)-")
_LONG_RUN: Final = re.compile(r"[A-Za-z0-9]{16,}")


def without_escapes(text: str) -> str:
    """Return `text` without the sequences that set colors, move the cursor or control the terminal."""
    return _ESCAPE_SEQUENCE.sub("", text)


def without_secrets(text: str, environ: Mapping[str, str] | None = None) -> str:
    """Return `text` with `…` for anything that looks like a credential, or is one in the command's `environ`."""
    for secret in _secrets_in(environ or {}):
        text = text.replace(secret, HIDDEN)
    text = _LABELED_SECRET.sub(rf"\1{HIDDEN}", redact_urls(text))
    return _WORD.sub(lambda word: HIDDEN if _is_token(word[0]) else word[0], text)


def without_middle(text: str, limit: int) -> str:
    """Shorten `text` to `limit` characters. The cause of a failure may come before or after a long banner."""
    if len(text) <= limit:
        return text
    half = (limit - len(HIDDEN)) // 2
    return f"{text[:half]}{HIDDEN}{text[-half:]}"


def _secrets_in(environ: Mapping[str, str]) -> list[str]:
    """Return the credentials in `environ`, longest first, because one may contain another."""
    secrets = [value for name, value in environ.items() if _SECRET_VARIABLE.search(name)]
    secrets += [password for value in environ.values() for password in _URL_PASSWORD.findall(value)]
    return sorted((secret for secret in secrets if len(secret) >= MIN_SECRET_LENGTH), key=len, reverse=True)


def _is_token(word: str) -> bool:
    is_random = any(not (run.isalpha() or run.isdigit()) for run in _LONG_RUN.findall(word))
    return is_random or _TOKEN_PREFIX.match(word) is not None
