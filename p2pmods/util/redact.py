"""Take the secrets out of the URLs in a text: user, password, and the query, which may be a signature.

What prints or logs a text for people (`printable`, and the output of commands) does this, so that nothing else has
to think of it.
"""

from __future__ import annotations

import re
from typing import Final

HIDDEN: Final = "…"

_URL: Final = re.compile(
    r"://(?P<login>[^\s/?#]*@)?"
    r"""(?P<place>(?:(?!://)[^\s?,|"'`<>])*)"""  # a GOPROXY list has more URLs after a comma or a bar
    r"""(?P<query>\?[^\s,|"'`<>]*[^\s,|"'`<>.;:)])?"""  # the sentence may go on after it
)


def without_secrets(text: str) -> str:
    """`text` with `…` in the place of each secret; unchanged when no URL in it has one."""
    return _URL.sub(_without_secrets, text) if "://" in text else text


def without_login(text: str) -> str:
    """What follows the last @, for a text that no URL can be: a password may have any character, a slash too."""
    before, at, after = text.rpartition("@")
    if not at:
        return without_secrets(text)
    place, mark, _ = after.partition("?")
    return HIDDEN if "?" in before else f"{HIDDEN}@{place}{f'?{HIDDEN}' * bool(mark)}"


def _without_secrets(url: re.Match[str]) -> str:
    login, query = (f"{HIDDEN}@" if url["login"] else ""), (f"?{HIDDEN}" if url["query"] else "")
    return f"://{login}{url['place']}{query}"
