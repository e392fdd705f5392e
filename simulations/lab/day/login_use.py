"""What a laptop has done with its logins, as its credential helper and the servers have recorded it."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping


class Gate(StrEnum):
    """A server that checks a login, and could lock the account."""

    GIT_HTTPS = "Git over HTTPS"
    GIT_SSH = "Git over SSH"
    MODULE_PROXY = "the module proxy"
    WEB_PROXY = "the web proxy"


@dataclass(frozen=True, slots=True)
class LoginUse:
    """`calls` counts the helper's `get`, `store` and `erase`, and `rejections` the logins that each gate refused."""

    calls: Mapping[str, int] = field(default_factory=dict)
    rejections: Mapping[Gate, int] = field(default_factory=dict)

    @property
    def git_rejections(self) -> int:
        return self.rejections.get(Gate.GIT_HTTPS, 0) + self.rejections.get(Gate.GIT_SSH, 0)

    def __add__(self, other: LoginUse) -> LoginUse:
        calls = Counter(self.calls) + Counter(other.calls)
        rejections = Counter(self.rejections) + Counter(other.rejections)
        return LoginUse(dict(calls), dict(rejections))

    def __sub__(self, other: LoginUse) -> LoginUse:
        """Return the counts that exceed those of `other`. None is negative."""
        calls = Counter(self.calls) - Counter(other.calls)
        rejections = Counter(self.rejections) - Counter(other.rejections)
        return LoginUse(dict(calls), dict(rejections))
