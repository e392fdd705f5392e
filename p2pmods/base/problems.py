"""A problem as data: what failed, what to do about it, and a code for decisions.

Text is for people and may change, so a decision depends only on `code` or on the type of an exception.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final, NamedTuple

HINT: Final = "\nhint: "  # Separates a message from its advice in output, logs and responses.
# The body of a 404 from the control API. Commands of every version recognize a node by it, so it must not change.
NO_SUCH_SESSION: Final = "no such session"
LOG_IN_ADVICE: Final = "if this network has a login page, log in with a browser and try again"


class Code(StrEnum):
    """The kinds of problem on which a decision depends. The values appear in JSON, so they must not change."""

    TURNED_OFF = "turned-off"  # The user has turned a feature off.
    LAST_RESORT = "last-resort"  # Uploads are suspended, except to teammates that have no other source.
    METERED = "metered"  # Uploads are suspended on a metered connection.
    NO_SPACE = "no-space"  # The disk or the cache has no room for more files.
    NO_TEAMMATES = "no-teammates"  # No other member of a team is online or reachable.
    OTHER_SECRET = "other-secret"  # noqa: S105 (The node at an address does not have this swarm's secret.)
    LAN_BLOCKED = "lan-blocked"  # macOS seems to deny access to the local network.
    CERTIFICATE_UNTRUSTED = "certificate-untrusted"
    CERTIFICATE_DATES = "certificate-dates"  # A certificate has expired or is not valid yet.
    CERTIFICATE_OTHER_HOST = "certificate-other-host"  # Another server has answered, such as a captive portal.
    PEER_TOO_OLD = "peer-too-old"  # A peer's version of p2pmods does not know the request.
    POLICY_UNKNOWN = "policy-unknown"  # No policy of a team applies, not even an earlier one.
    SECRET_DIVERGED = "secret-diverged"  # noqa: S105 (A teammate has rotated to a different secret.)


class Problem(NamedTuple):
    """Something that went wrong. `str` gives the text, followed by a `hint:` line for each line of `hint`."""

    text: str  # `what failed: cause`
    hint: str = ""  # what to do, in the imperative
    code: str = ""  # the kind of problem, if a decision depends on it

    def __str__(self) -> str:
        return HINT.join((self.text, *self.hints))

    @property
    def hints(self) -> list[str]:
        """Each piece of advice."""
        return [line for line in self.hint.split("\n") if line]

    @property
    def lines(self) -> list[str]:
        """The text and each `hint:` line, for printing."""
        return [self.text, *(f"hint: {hint}" for hint in self.hints)]

    @classmethod
    def parse(cls, message: str | None, code: str = "") -> Problem:
        """Reverse `str`, for a message that arrives as text: from a node, a log or the store."""
        text, *hints = (message or "").split(HINT)
        return cls(text, "\n".join(hint.replace("\n", " ") for hint in hints), code)
