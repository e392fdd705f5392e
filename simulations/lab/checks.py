"""The results of scenarios that have targets."""

from __future__ import annotations

import sys
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Check:
    """One result, and the target that it must meet."""

    name: str
    result: str
    target: str
    passed: bool

    @classmethod
    def of(cls, name: str, result: object, target: object, *, passed: bool | None = None) -> Check:
        """Judge a result and print it. Unless `passed` is given, it must equal the target."""
        check = cls(name, str(result), str(target), result == target if passed is None else passed)
        print(f"lab: {'ok' if check.passed else 'FAILED'}: {name}: {result}", file=sys.stderr, flush=True)
        return check

    @classmethod
    def figure(cls, name: str, result: str) -> Check:
        """Return a result that has no target."""
        return cls(name, result, "", passed=True)
