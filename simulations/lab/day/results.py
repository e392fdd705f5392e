"""The result of a check, which the twin's rules and the outage have in common."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

PRIVACY: Final = "private paths stay private"


@dataclass(frozen=True, slots=True)
class Result:
    """The result of one check. `failure` is empty if it passed.

    `seconds` is the time that a member's command took, and `waited` the part of it in which neither the command nor
    a node was using a processor. `exception` names the exception to a rule without which the check would have failed.
    """

    check: str
    kind: str
    machine: str
    subject: str
    failure: str
    seconds: float = 0.0
    waited: float = 0.0
    exception: str = ""
