"""A model of one data directory, which finds the results of running overlapping steps one after the other.

It knows nothing of nodes, snapshots or merges, and imports nothing from the product.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache

TOOL, LINTER = "example.com/tool@v1.0.0", "example.com/linter@v1.0.0"
MALICIOUS = "example.com/malicious@v1.0.0"  # The proxy answers with a malware notice, and there is no record.
TAMPERED = "example.com/tampered@v1.0.0"  # The proxy's zip does not match the checksum database.
PRIVATE = "corp.example/lib@v1.0.0"  # It exists only where it is published.
MODULES = (TOOL, LINTER, MALICIOUS, TAMPERED, PRIVATE)


@dataclass(frozen=True)
class Step:
    """A command, or a job's download, which takes effect at one moment from `began` to `ended`."""

    action: str
    module: str
    began: int
    ended: int
    has_sumdb: bool = True
    content: str = ""


def _download(facts, step):
    module = step.module
    if module == PRIVATE or facts & {("removed", module), ("malware", module)}:
        return facts
    if module == MALICIOUS:
        return facts | {("malware", module), ("alarm", module)}
    record = ("record" if step.has_sumdb else "unverified", module)
    return facts | {record, ("alarm" if module == TAMPERED else "zip", module)}


def _apply(facts, step):
    module = step.module
    unblocked = facts - {("removed", module)}
    published = {fact for fact in facts if fact[0] == "published"}
    match step.action:
        case "build":
            return _download(facts, step)
        case "get":
            return _download(unblocked, step)
        case "rm":
            return facts - {("zip", module)} - (published if module == PRIVATE else set()) | {("removed", module)}
        case "publish":
            return facts if published else unblocked | {("published", step.content)}
        case "clear":
            return facts - {("alarm", module)}
    raise AssertionError(step)


def _with_late_lookups(facts):
    """Any later node may look up a version that was downloaded with GOSUMDB=off, but none has to."""
    unverified = {fact for fact in facts if fact[0] == "unverified"}
    results = {facts - unverified}
    for _, module in unverified:
        results |= {result | {("record", module)} for result in results}
    return results


def serial_results(steps):
    """Return the facts after each order of `steps` in which none comes before one that had ended when it began."""

    @cache
    def results(facts, remaining):
        if not remaining:
            return _with_late_lookups(facts)
        first_end = min(step.ended for step in remaining)
        ready = (step for step in remaining if step.began <= first_end)
        return set().union(*(results(frozenset(_apply(facts, step)), remaining - {step}) for step in ready))

    return results(frozenset(), frozenset(steps))
