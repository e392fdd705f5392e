"""What `p2pmods why` says of a file that is proven, of one that is not, and of one that was refused."""

from __future__ import annotations

from typing import Any

from p2pmods.cli.commands.why import human
from tests.cli.reports import squeezed

H1 = "h1:w5fcysjrx7yqtD/aO+QwRjYZOKnaM9Uh2b40tElTs3Y="
HOSTILE: dict[str, Any] = {"kind": "peer", "id": "\x1b[2J", "at": 1e300}
MIRROR: dict[str, Any] = {"kind": "upstream", "id": "https://u", "at": 1e9}
STRAIGHT = {"kind": "upstream", "upstream": "https://u"}
PROOF = {"kind": "sumdb", "database": "sum.example", "record": 942, "tree": 71_999_284}


def file(name: str, *evidence: dict[str, Any], source: dict[str, Any] = MIRROR) -> dict[str, Any]:
    h1 = None if name == "info" else H1
    return {"name": name, "size": 5, "sha256": "00", "h1": h1, "source": source, "evidence": list(evidence)}


def refused(at: float, *, source: dict[str, Any] = MIRROR, reason: str = "a bomb") -> dict[str, Any]:
    return {"name": "zip", "source": source | {"at": at}, "reason": reason}


def said(**parts: Any) -> str:
    nothing: dict[str, Any] = {"files": [], "refused": [], "marks": [], "alarms": []}
    return squeezed("\n".join(human({"module": "example.com/a", "version": "v1.0.0"} | nothing | parts)))


def test_of_a_proven_file_it_names_the_record_and_where_it_came_from() -> None:
    text = said(files=[file("zip", STRAIGHT, PROOF)])
    assert "Verified yes, against sum.example (record 942, tree size 71,999,284)" in text
    assert "Evidence downloaded directly from https://u" in text
    assert "not yet" not in text


def test_of_a_file_without_proof_it_says_that_there_is_none() -> None:
    for evidence in ([], [STRAIGHT], [{"kind": "pin", "origin": "/x/go.sum"}]):
        assert "Verified not yet" in said(files=[file("zip", *evidence)])


def test_of_a_private_module_it_does_not_say_that_a_proof_may_come() -> None:
    text = said(files=[file("zip", STRAIGHT)], private=True)
    assert "Verified no (private" in text


def test_of_an_info_it_says_nothing_of_a_proof() -> None:
    assert "Verified" not in said(files=[file("info", STRAIGHT)])


def test_a_refusal_that_was_repeated_is_told_once() -> None:
    text = said(refused=[refused(1e9), refused(1.2e9), refused(1e9, reason="a bomb too")])
    assert text.count("Reason a bomb\n") == 1
    assert text.count("Rejected") == 2
    assert "Source upstream https://u, 2008-" in text
    assert "2 times" in text
    assert text.count(" times") == 1
    others = [refused(1e9), refused(1e9, source=HOSTILE), refused(1e9, source=MIRROR | {"id": "https://v"})]
    assert said(refused=others).count("Rejected") == 3


def test_of_what_was_removed_it_says_how_it_comes_back() -> None:
    text = said(marks=[{"state": "removed", "name": "", "reason": "", "at": 5}])
    assert "Blocked by you" in text
    assert "`p2pmods get example.com/a@v1.0.0`" in text


def test_refusals_marks_and_alarms_are_told_with_nothing_that_a_terminal_obeys() -> None:
    proofs: list[dict[str, Any]] = [
        {"kind": "pin", "origin": "/x/go.sum"},
        STRAIGHT,
        {"kind": "module-cache", "directory": "/m"},
        {"kind": "peer", "peer": "\x1b[2J"},
        {"kind": "new", "x": 1},
    ]
    text = said(
        files=[file("zip", source=HOSTILE), file("zip", *proofs), file("info")],
        refused=[refused(1e300, source=HOSTILE)],
        marks=[{"state": "poisoned", "name": "zip", "reason": "two hashes", "at": 5}],
        alarms=[{"text": "look"}],
    )
    assert "\x1b" not in text
    for part in (
        "reported by peer",
        "listed in /x/go.sum",
        "Rejected module zip\nReason a bomb",
        "Quarantined",
        "Reason two hashes",
        "Alarms\nlook",
    ):
        assert part in text


def test_of_a_file_that_only_a_go_sum_vouches_for_it_says_who_may_use_it() -> None:
    text = said(pinned=[{"name": "zip", "size": 5, "h1": H1, "source": HOSTILE | {"at": 1e9}}])
    assert "\x1b" not in text
    assert "Source peer " in text
    assert f"go.sum hash {H1}" in text
    assert "only builds whose go.sum lists this hash" in text


def test_of_a_version_that_is_held_back_it_says_until_when_and_why() -> None:
    held = {"days": 7, "until": "2026-12-31", "since": "2026-12-23", "record": 1942}
    text = said(cooldown=held)
    assert "7-day cooldown until 2026-12-31" in text
    assert "checksum database on 2026-12-23 (record 1,942)" in text
    assert "2026-12-23, according to its .info" in said(cooldown=held | {"record": None})
    assert "cooldown" not in said(cooldown=None)
