"""The last line of `run` and `get`: in plain words, where the modules came from, or what is missing."""

from __future__ import annotations

from typing import Any, Final

from p2pmods.cli.output import duration, plural, size
from p2pmods.cli.signals import ALL_END_SIGNALS
from p2pmods.errors import printable

# Source kinds of the report, and what they are called, in the order in which they are told.
_SOURCES: Final = (
    (("peer",), "peers"),
    (("store", "module-cache"), "this machine"),
    (("upstream",), "upstream"),
    (("vcs",), "version control"),
)
_WANTED: Final = (".mod", ".zip")  # go may request an .info only to see whether a module exists
_RECORD: Final = "sumdb lookup/"
NOT_THERE: Final = "not there"  # of the module cache
_FROM_OUTSIDE: Final = tuple(128 + number for number in ALL_END_SIGNALS)
MAX_ASKED: Final = 3  # sources named for a missing module
MAX_REASONS: Final = 5  # for other missing files, each in a line of its own
MAX_HELD_BACK: Final = 5  # versions named that were too young


def last_lines(report: dict[str, Any], status: int = 0, *, fresh: bool = False) -> list[str]:
    """The last line, and before it why other modules are missing too."""
    is_for_want_of_some = status not in (0, *_FROM_OUTSIDE) and report["missing"]
    others = other_reasons(report["missing"]) if is_for_want_of_some else []
    return [*others, last_line(report, status, fresh=fresh)]


def last_line(report: dict[str, Any], status: int = 0, *, fresh: bool = False) -> str:
    """What a command with this exit status got, by its session's `report`. `fresh`: its module cache was empty."""
    came = summary(report, report.get("waited_s"))  # compiling takes longer, and is not our doing
    if status == 0:
        text = came or f"no module was needed from here{' (run --fresh shows a download)' * (not fresh)}"
    elif status in _FROM_OUTSIDE:
        text = f"interrupted; until then {came or 'no module had been fetched'}"
    elif report["missing"]:
        text = missing_text(report["missing"])
    elif came:
        text = f"the command failed, though all modules came: {came}"
    else:
        text = "the command failed; no module was asked for"
    held_back = held_back_text(report)
    return f"{text}; {held_back}" if held_back else text


def summary(report: dict[str, Any], seconds: float | None = None) -> str:
    """`228 modules: 201 from 3 colleagues, 27 from upstream (181 MB, 9 s), all proven`; "" without any.

    `seconds`: what they took, if not the whole time of the session.
    """
    took = duration(report["elapsed_s"] if seconds is None else seconds)
    return f"{origins(report)} ({size(report['bytes'])}, {took}), {_proof(report)}" if report["modules"] else ""


def origins(report: dict[str, Any]) -> str:
    """`228 modules: 201 from 3 colleagues, 27 from upstream`."""
    count, sources = report["modules"], report["sources"]
    parts = []
    for kinds, name in _SOURCES:
        modules = sum(sources.get(kind, {}).get("modules", 0) for kind in kinds)
        if modules:
            parts.append((modules, _givers(report.get("givers")) if name == "peers" else name))
    text = plural(count, "module")
    if len(parts) == 1:
        text += f" from {parts[0][1]}"
    elif parts:
        text += f": {', '.join(f'{modules:,} from {name}' for modules, name in parts)}"
    return text


def _givers(givers: dict[str, int] | None) -> str:
    """`2 colleagues and 1 stranger`. A node of an earlier version does not tell."""
    kinds = [plural(count, kind[:-1]) for kind, count in (givers or {}).items() if count]
    return " and ".join(kinds) or "peers"


def _proof(report: dict[str, Any]) -> str:
    """What is proven, and what is not: nothing is for a private module."""
    private, unproven = report.get("private", 0), report["unproven"]
    if not private and not unproven:
        return "all proven"
    if private == report["modules"]:
        return "private, so nothing proves it" if private == 1 else "private, so nothing proves them"
    parts = [f"{private:,} private and without a proof"] if private else []
    parts.append(f"{plural(unproven, 'file')} not proven" if unproven else "the others proven")
    return ", ".join(parts)


def held_back_text(report: dict[str, Any]) -> str:
    """The newest versions that lists left out; "" when there are none. A node of an earlier version names none."""
    names = [printable(name) for name in report.get("held_back", [])]
    more = f" and {len(names) - MAX_HELD_BACK} more" if len(names) > MAX_HELD_BACK else ""
    return f"held back by the cooldown: {', '.join(names[:MAX_HELD_BACK])}{more}" if names else ""


def missing_text(missing: list[dict[str, Any]]) -> str:
    """The first missing file and the sources that were asked, how many other modules lack something, and what the
    user can do."""
    first = _meant(missing)
    others = {_of(one["name"]) for one in missing} - {_of(first["name"])}
    rest = f", and {len(others)} more" if others else ""
    advice = next((f"; {printable(one['advice'])}" for one in missing if one.get("advice")), "")
    return f"{_why(first)}{rest}{advice}"


def other_reasons(missing: list[dict[str, Any]]) -> list[str]:
    """A line for each further missing module that has a reason of its own, for the first of them."""
    lines: list[str] = []
    first = _meant(missing)
    modules, reasons = {_of(first["name"])}, {_reason(first)}
    for one in missing:
        if _of(one["name"]) not in modules and _reason(one) not in reasons:
            lines.append(_why(one))
        modules.add(_of(one["name"]))
        reasons.add(_reason(one))
    return lines[:MAX_REASONS]


def _meant(missing: list[dict[str, Any]]) -> dict[str, Any]:
    """`go get a/b/c` also probes a/b and a, so the longest name is the intended one, or its checksum record."""
    files = [one for one in missing if one["name"].endswith(_WANTED)]
    return files[0] if files else max(missing, key=lambda one: len(one["name"]))


def _why(one: dict[str, Any]) -> str:
    return f"missing {printable(one['name'])}: {_reason(one)}"


def _reason(one: dict[str, Any]) -> str:
    """The reason, and what each source said. That the module cache has nothing is no news."""
    tried = [f"{printable(source)}: {printable(reason)}" for source, reason in one["tried"] if reason != NOT_THERE]
    more = [f"{len(tried) - MAX_ASKED} more"] if len(tried) > MAX_ASKED else []
    who = f" (asked {'; '.join(tried[:MAX_ASKED] + more)})" if tried else ""
    return f"{printable(one['reason'].removeprefix(one['name'] + ': '))}{who}"


def _of(name: str) -> str:
    """The module version of a file or checksum record, so that several missing files of one count once."""
    for suffix in (*_WANTED, ".info"):
        name = name.removesuffix(suffix)
    return name.removeprefix(_RECORD)
