"""Redact secrets from the URLs in a text: the user name, the password, and the query, which may be a signature.

`printable` and the commands' output functions apply this to everything that they print or log, so other code does not
need to.
"""

from __future__ import annotations

import re
from typing import Final

HIDDEN: Final = "…"

_URL: Final = re.compile(
    r"://(?P<login>[^\s/?#]*@)?"
    r"""(?P<place>(?:(?!://)[^\s?,|"'`<>])*)"""  # In a GOPROXY list, a comma or pipe starts the next URL.
    r"""(?P<query>\?[^\s,|"'`<>]*[^\s,|"'`<>.;:)])?"""  # Trailing punctuation belongs to the sentence.
)


def redact_urls(text: str) -> str:
    """Return `text` with each secret in its URLs replaced by `…`."""
    return _URL.sub(_redact_match, text) if "://" in text else text


def redact_invalid_url(text: str) -> str:
    """Redact everything before the last `@`, and any query, from text that is not a valid URL.

    This is broader than `redact_urls` because a password may contain any character, even a slash.
    """
    before, at, after = text.rpartition("@")
    if not at:
        return redact_urls(text)
    location, mark, _ = after.partition("?")
    return HIDDEN if "?" in before else f"{HIDDEN}@{location}{f'?{HIDDEN}' * bool(mark)}"


def _redact_match(url: re.Match[str]) -> str:
    login, query = (f"{HIDDEN}@" if url["login"] else ""), (f"?{HIDDEN}" if url["query"] else "")
    return f"://{login}{url['place']}{query}"
