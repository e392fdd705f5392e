"""The rules by which a member must match its twin. They use only the scenario's record, and no code of p2pmods."""

from __future__ import annotations

import difflib
import itertools
import re
from collections import Counter
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from simulations.lab.day.company import LARGE_REPOSITORIES, OWNERS, Via, is_for_other_proxy, mentions_private
from simulations.lab.day.monorepo import HISTORY_MB
from simulations.lab.day.results import PRIVACY, Result
from simulations.lab.day.site import TWINNED
from simulations.lab.day.trouble import OUTAGES, Kind, Server
from simulations.lab.day.twin import Case, Detour

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from simulations.lab.day.trouble import Trouble
    from simulations.lab.day.twin import Comparison, Outcome, Pair

SAME: Final = "same result as the twin"
WORKAROUND: Final = "same result with GONOPROXY"
OCCURS: Final = "every case occurs"
NO_DOWNGRADE: Final = "no downgrade if the twin fails"
SAME_CAUSE: Final = "same cause if a host says no"
SKIPPED_UPGRADE: Final = "`-u` reports a rejected login"
COPY: Final = "a copy works if the twin fails"
REJECTIONS: Final = "rejected logins"
RETRY: Final = "a retry does not wait"
TRAFFIC: Final = "bytes from the Git host"
SILENCE_TIMEOUT: Final = 10.0  # Seconds of silence after which a member may use an old answer.
SILENT: Final = {server: f"{server} was silent for {SILENCE_TIMEOUT:.0f} s" for server in Server}
SLASH: Final = "`go` sends no branch name with a slash to a proxy"
REPLACED: Final = "`go` requests no versions of a replaced module from a proxy"
NESTED: Final = "`go` looks for a nested module only in the cached module around it"
PATCH: Final = "`go` sends no query for `-u=patch` to a proxy"
STOPPED: Final = "the only proxy is a stopped node"
LEAKED: Final = "`go` sends private paths to an overridden GOPROXY"
DEFERRED_CLONE: Final = "the member made a clone later than the twin"
OWN_CLONE: Final = "the node has its own clone of a repository"
FETCH_ORDER: Final = "`go` fetched tags in an order that makes Git send a history twice"
_FIXED_BY_GONOPROXY: Final = (SLASH, REPLACED, NESTED, PATCH, STOPPED, LEAKED)
EXCEPTIONS: Final = (*SILENT.values(), *_FIXED_BY_GONOPROXY, DEFERRED_CLONE, OWN_CLONE, FETCH_ORDER)
# The error with which a case may fail on the node route, and the exception for it.
_KNOWN_ERRORS: Final = {
    Case.TAGGED_TOGETHER: (re.compile(r"module (\S+)@\S+ found, but does not contain package \1/"), NESTED),
    Case.PATCH: (re.compile(r"can't query version \"patch\""), PATCH),
    Case.STOPPED_NODE: (re.compile(r"127\.0\.0\.1:[0-9]+: connect: connection refused"), STOPPED),
}
_PLACEHOLDER: Final = "v0.0.0-00010101000000-000000000000"  # `go` gives it to a replaced module without versions.
_CLEAN: Final = "go clean -modcache"
_HISTORY_BYTES: Final = HISTORY_MB * 1_000_000
_MAX_BYTES_FACTOR: Final = 1.2
_MAX_EXTRA_BYTES: Final = 100_000
_MAX_RETRY_FACTOR: Final = 5  # The twin's time shows how busy the lab's processors are.
_MAX_RETRY_DELAY: Final = 5.0
_MAX_SHOWN_LINES: Final = 8
_REQUIREMENT: Final = re.compile(r"^(?:require |\t)(\S+) (v\S+)(?: //.*)?$", re.MULTILINE)
_LOCAL_REPLACEMENT: Final = re.compile(rf"^replace ((?:{'|'.join(OWNERS)})/\S+) => \./", re.MULTILINE)
_OPEN_QUERY: Final = re.compile(r" -u | -versions |@(?!v[0-9])")  # Its answer can change.
_HEALTHY: Final = (Kind.NONE, Kind.SLOW_LOOKUPS, Kind.SLOW_GIT)
# The words in which `go`, Git and SSH report each kind of refusal.
REFUSALS: Final = {
    "login": re.compile(r"Authentication failed|terminal prompts disabled|Permission denied \(publickey\)"),
    "repository": re.compile(r"Repository not found|unrecognized import path"),
    "revision": re.compile(r"unknown revision \S+|no matching versions"),
    "package": re.compile(r"does not contain package \S+"),
    "checksum": re.compile(r"checksum mismatch|downloaded: h1:\S+"),
    "other": re.compile(r"fatal: .*"),
}
_OUTAGE_REPORT: Final = re.compile(r": 5[0-9][0-9] [A-Z]|temporarily unavailable")


def judge(comparisons: Sequence[Comparison]) -> Iterator[Result]:
    """Apply every rule to the comparisons of one day, which are in order."""
    for comparison in comparisons:
        if comparison.trouble.kind is not Kind.STALL:  # Only the retry has a result.
            yield from _judge_outcomes(comparison)
        yield from _judge_rejections(comparison)
        yield _judge_privacy(comparison)
    yield from _judge_retries(comparisons)
    yield from _judge_git_traffic([it for it in comparisons if it.via is Via.GIT])
    yield from _judge_node_traffic([it for it in comparisons if it.via is Via.NODE])


def judge_coverage(comparisons: Sequence[Comparison]) -> Iterator[Result]:
    """Check that a full day has had each case."""
    counts = count_cases(comparisons)
    for case in Case:
        yield Result(OCCURS, case, TWINNED, case, "" if counts[case] else "no such command succeeded on the twin")


def count_cases(comparisons: Sequence[Comparison]) -> Counter[Case]:
    """Count the commands of each case that the member ran on its usual route, and that succeeded on the twin."""
    pairs = [pair for comparison in comparisons if not comparison.detour for pair in comparison.pairs]
    return Counter(pair.case for pair in pairs if pair.case and pair.twin.status == 0)


def needed_detour(comparison: Comparison, pair: Pair) -> Detour | None:
    """Return the detour with which the member must repeat one of these commands, if any."""
    if comparison.via is Via.GIT:
        return Detour.TO_NODE if pair.promise.copies else None
    exceptions = {result.exception for result in judge([replace(comparison, pairs=[pair])])}
    if STOPPED in exceptions and not mentions_private(pair.line):  # GONOPROXY does nothing for a public module.
        return None
    return Detour.TO_GIT if exceptions.intersection(_FIXED_BY_GONOPROXY) else None


def _has_private_exceptions(comparison: Comparison) -> bool:
    return comparison.via is Via.NODE and not comparison.detour


def _judge_privacy(comparison: Comparison) -> Result:
    leaks, subject = comparison.leaks, _subject(comparison)
    if leaks and _has_private_exceptions(comparison) and all(map(is_for_other_proxy, leaks)):
        return Result(PRIVACY, "commands", TWINNED, subject, "", exception=LEAKED)
    return Result(PRIVACY, "commands", TWINNED, subject, " ".join(leaks))


def _judge_outcomes(comparison: Comparison) -> Iterator[Result]:
    trouble = comparison.trouble
    same = WORKAROUND if comparison.detour is Detour.TO_GIT else SAME
    for pair in comparison.pairs:
        subject = _subject(replace(comparison, pairs=[pair]))
        newest = pair.promise.newest if comparison.asks_node else ""
        if pair.twin.status == 0 and newest and comparison.twin_logins.git_rejections:
            yield Result(SKIPPED_UPGRADE, trouble.kind, TWINNED, subject, _hidden_rejection(pair))
        elif pair.twin.status == 0:
            failure = _difference(pair)
            exception = _permitted(comparison, _exception(pair, trouble)) if failure else ""
            kind = pair.case or trouble.kind
            yield Result(same, kind, TWINNED, subject, "" if exception else failure, exception=exception)
        elif pair.promise.copies and (comparison.asks_node or pair.member.status == 0):
            yield Result(COPY, trouble.kind, TWINNED, subject, _missing_copy(pair))
        elif trouble.kind in _HEALTHY and (refusal := _refusal(pair.twin)):
            exception = _permitted(comparison, REPLACED) if _is_spared_by_replacement(pair) else ""
            failure = "" if exception else _hidden_cause(pair, REFUSALS[refusal], newest)
            yield Result(SAME_CAUSE, refusal, TWINNED, subject, failure, exception=exception)
        elif pair.member.status == 0:
            yield Result(NO_DOWNGRADE, trouble.kind, TWINNED, subject, "\n".join(_downgrades(pair)))


def _permitted(comparison: Comparison, exception: str) -> str:
    """Return the exception, or "" if it concerns private modules and the member's route has none for those."""
    return exception if _has_private_exceptions(comparison) or exception == SILENT[Server.PROXY] else ""


def _refusal(outcome: Outcome) -> str:
    return next((kind for kind, words in REFUSALS.items() if words.search(outcome.output)), "")


def _missing_copy(pair: Pair) -> str:
    if pair.member.status:
        return _difference(pair)
    selected = dict(_REQUIREMENT.findall(pair.member.files["go.mod"]))
    wrong = {module: version for module, version in pair.promise.copies.items() if selected.get(module) != version}
    return "\n".join(f"{module} is at {selected.get(module)}, not {version}" for module, version in wrong.items())


def _hidden_cause(pair: Pair, words: re.Pattern[str], newest: str) -> str:
    """Return a failure unless the member failed as the twin did, with the same `words`, and named `newest`."""
    expected = [*words.findall(pair.twin.output), newest]
    if pair.member.status != pair.twin.status:
        problem = f"the member's exit status is {pair.member.status}"
    elif _OUTAGE_REPORT.search(pair.member.output):
        problem = "the member reports an outage"
    elif missing := [text for text in expected if text not in pair.member.output]:
        problem = f"the member does not say {missing[0]!r}"
    elif pair.member.files != pair.twin.files:
        problem = "the member has changed other files"
    else:
        return ""
    return f"{problem}\ntwin: {pair.twin.output.strip()[-800:]}\nmember: {pair.member.output.strip()[-800:]}"


def _hidden_rejection(pair: Pair) -> str:
    """Return a failure unless the member reports the rejected login, at which the twin silently kept old code."""
    status, output = pair.member.status, pair.member.output
    is_explained = REFUSALS["login"].search(output) and pair.promise.newest in output
    if status and is_explained and not _OUTAGE_REPORT.search(output):
        return ""
    return f"exit status {status}\n{output.strip()[-800:]}"


def _judge_rejections(comparison: Comparison) -> Iterator[Result]:
    """`run` checks the host with one login of its own. `judge_logins` limits the total of those for the day."""
    member, twin = comparison.member_logins.git_rejections, comparison.twin_logins.git_rejections
    allowed = twin + 1 if comparison.detour is Detour.TO_NODE else twin
    if member or twin:
        failure = f"the member was rejected {member} times, and the twin {twin}" if member > allowed else ""
        yield Result(REJECTIONS, "commands", TWINNED, _subject(comparison), failure)


def _judge_retries(comparisons: Sequence[Comparison]) -> Iterator[Result]:
    for interrupted, retry in itertools.pairwise(comparisons):
        if interrupted.trouble.kind is Kind.STALL:
            (pair,) = retry.pairs
            is_late = pair.member.seconds > _MAX_RETRY_FACTOR * pair.twin.seconds + _MAX_RETRY_DELAY
            yield Result(RETRY, interrupted.trouble.server, TWINNED, _subject(retry), _times(pair) if is_late else "")


def _judge_git_traffic(comparisons: Sequence[Comparison]) -> Iterator[Result]:
    """The member downloads a history only when the twin does.

    Git sends it twice to a shallow clone that lacks an older tag. After a clean, `go` fetches a project's tags in a
    random order, so that can happen to either machine.

    While the proxy is down, the member gets further than the twin. Such a command is measured with its repetition.
    """
    member = twin = 0
    has_cleaned = False
    for comparison in comparisons:
        member += comparison.member_bytes
        twin += comparison.twin_bytes
        pairs, trouble = comparison.pairs, comparison.trouble
        has_cleaned |= pairs[0].line == _CLEAN
        if trouble.kind in OUTAGES and trouble.server is Server.PROXY:
            continue
        failure = excess_bytes(member, twin, len(pairs))
        exception = ""
        if failure and has_cleaned and twin >= _HISTORY_BYTES:
            failure = excess_bytes(member, twin, len(pairs), clones=1)
            exception = "" if failure else FETCH_ORDER
        yield Result(TRAFFIC, "commands", TWINNED, _subject(comparison), failure, exception=exception)
        member = twin = 0


def _judge_node_traffic(comparisons: Sequence[Comparison]) -> Iterator[Result]:
    """If only the twin has downloaded a repository's history, the member may do so once before the next clean.

    `go` and the node do not share clones. The member may therefore download each history once more in the day, and
    for a detour to Git.
    """
    spare_clones = set(LARGE_REPOSITORIES.values())
    saved: dict[str, int] = {}
    for comparison in comparisons:
        member, twin, pairs = comparison.member_bytes, comparison.twin_bytes, comparison.pairs
        repository = _large_repository(pairs[0])
        failure = excess_bytes(member, twin, len(pairs))
        exception = ""
        if pairs[0].line == _CLEAN:
            saved.clear()
        elif member >= _HISTORY_BYTES:
            credit = saved.pop(repository, 0)
            if failure and not excess_bytes(member, twin + credit, len(pairs)):
                failure, exception = "", DEFERRED_CLONE
            elif failure and (comparison.detour or repository in spare_clones):
                if not comparison.detour:
                    spare_clones.remove(repository)
                failure = excess_bytes(member, twin + credit, len(pairs), clones=1)
                exception = "" if failure else OWN_CLONE
        elif twin >= _HISTORY_BYTES:
            saved[repository] = twin - member
        yield Result(TRAFFIC, "commands", TWINNED, _subject(comparison), failure, exception=exception)


def _large_repository(pair: Pair) -> str:
    text = pair.line + pair.twin.files.get("go.mod", "")
    return next((path for path in LARGE_REPOSITORIES.values() if path in text), "")


def _subject(comparison: Comparison) -> str:
    prefix = f"{comparison.detour} " if comparison.detour else ""
    lines = " and ".join(f"`{prefix}{pair.line}`" for pair in comparison.pairs)
    return f"{lines} (line {comparison.step}, {comparison.trouble})"


def excess_bytes(member: int, twin: int, commands: int, clones: int = 0) -> str:
    """Return a failure if the Git host sent the member too much for these commands and extra clones, or else ""."""
    if member <= _MAX_BYTES_FACTOR * (twin + clones * _HISTORY_BYTES) + _MAX_EXTRA_BYTES * commands:
        return ""
    return f"the member got {member / 1e6:.3f} MB, and the twin {twin / 1e6:.3f} MB"


def _times(pair: Pair) -> str:
    return f"the member took {pair.member.seconds:.1f} s, and the twin {pair.twin.seconds:.1f} s"


def _difference(pair: Pair) -> str:
    times = _times(pair)
    if pair.member.status:
        return f"exit status {pair.member.status}; {times}\n{pair.member.output.strip()[-800:]}"
    changes = _changed_lines(pair)
    return "\n".join([times, *changes[:_MAX_SHOWN_LINES]]) if changes else ""


def _changed_lines(pair: Pair) -> list[str]:
    owners = {"- ": "twin", "+ ": "member"}
    lines = difflib.ndiff(_result_lines(pair, pair.twin), _result_lines(pair, pair.member))
    return [f"only the {owners[line[:2]]} has {line[2:]}" for line in lines if line[:2] in owners]


def _result_lines(pair: Pair, outcome: Outcome) -> list[str]:
    """Return the lines of the module files. The result of `go list` is its output, so that counts too."""
    lines = [f"{name}: {line}" for name, text in outcome.files.items() for line in text.splitlines()]
    if "go list" in pair.line:
        lines += [f"output: {line}" for line in outcome.output.splitlines() if not line.startswith("go: ")]
    return lines


def _exception(pair: Pair, trouble: Trouble) -> str:
    """Return the exception that permits a difference, or "".

    Silence and a replacement permit an old answer about the modules that they affect. Only `@latest` of a replaced
    module may downgrade. A failure is permitted only if `go` ends the command without an answer from the node.
    """
    if pair.member.status and _is_hidden_by_replacement(pair):
        return REPLACED
    if pair.member.status:
        return SLASH if _is_refused_for_slash(pair) else _known_error(pair)
    if pair.case is Case.REPLACED and _PLACEHOLDER in pair.member.files["go.mod"]:
        return REPLACED
    if not _OPEN_QUERY.search(pair.line) or any(_downgrades(pair)):
        return ""
    changed = {match[1] for line in _changed_lines(pair) if (match := re.search(r"(\S+) v[0-9]", line))}
    unexplained = changed.difference(_LOCAL_REPLACEMENT.findall(pair.before.get("go.mod", "")))
    if changed and not unexplained:
        return REPLACED
    servers = {Server.GIT if module.startswith(OWNERS) else Server.PROXY for module in unexplained}
    has_waited = trouble.kind is Kind.GAP and min(trouble.seconds, pair.member.seconds) >= SILENCE_TIMEOUT
    return SILENT[trouble.server] if has_waited and servers == {trouble.server} else ""


def _known_error(pair: Pair) -> str:
    if pair.case not in _KNOWN_ERRORS or pair.member.files != pair.before:
        return ""
    error, exception = _KNOWN_ERRORS[pair.case]
    return exception if error.search(pair.member.output) else ""


def _is_hidden_by_replacement(pair: Pair) -> bool:
    """Return whether `go` looked for a nested module only in the replacement of the module around it."""
    found = re.search(r"module (\S+)@\w+ found \(.*replaced by .*does not contain package \1/", pair.member.output)
    replaced = _LOCAL_REPLACEMENT.findall(pair.before.get("go.mod", ""))
    return found is not None and found[1] in replaced and pair.member.files == pair.before


def _is_spared_by_replacement(pair: Pair) -> bool:
    """Return whether the twin failed only to list replaced modules, which the member's `go` never requests."""
    refused = set(re.findall(r"\bmodule (\S+): ", pair.twin.output))
    replaced = set(_LOCAL_REPLACEMENT.findall(pair.before.get("go.mod", "")))
    return bool(refused) and refused <= replaced and pair.member.status == 0 and not any(_downgrades(pair))


def _is_refused_for_slash(pair: Pair) -> bool:
    has_slash = re.search(r"@\S+/", pair.line) is not None
    return has_slash and "disallowed version string" in pair.member.output and pair.member.files == pair.before


def _downgrades(pair: Pair) -> Iterator[str]:
    """Describe each requirement that the member lowered or lost, although the command did not ask for that."""
    for name, text in pair.before.items():
        after = dict(_REQUIREMENT.findall(pair.member.files.get(name, "")))
        for module, old in _REQUIREMENT.findall(text):
            new = after.get(module)
            if new is None:
                if "go mod tidy" not in pair.line:
                    yield f"{name}: {module} {old} was removed"
            elif _precedence(new) < _precedence(old) and not _is_requested(pair, module, new):
                yield f"{name}: {module} went down from {old} to {new}"


def _is_requested(pair: Pair, module: str, version: str) -> bool:
    if module in pair.targets:
        return version.endswith(pair.targets[module])
    return re.search(rf" {re.escape(module)}(/\S+)?@{re.escape(version)}( |$)", pair.line) is not None


def _precedence(version: str) -> tuple[list[int], bool, str]:
    """Order releases and pseudo-versions. The scenario has no other prereleases."""
    release, _, suffix = version.removeprefix("v").removesuffix("+incompatible").partition("-")
    return [int(number) for number in release.split(".")], not suffix, suffix
