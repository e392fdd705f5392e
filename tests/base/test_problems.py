"""Problems carry their hints and codes as data."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from p2pmods.base.errors import NotFound, UserError, last_problem, printable_problem, problem_of
from p2pmods.base.problems import Problem

LINES = st.text(st.characters(exclude_characters="\n"), min_size=1)


@given(LINES, st.lists(LINES, max_size=3))
def test_a_problem_survives_being_sent_as_text(text: str, hints: list[str]) -> None:
    problem = Problem(text, "\n".join(hints))
    assert Problem.parse(str(problem)) == problem
    assert str(problem).split("\n") == [text, *(f"hint: {hint}" for hint in hints)]


def test_an_error_keeps_its_hint_and_code() -> None:
    error = UserError("cannot start", hint="try again", code="busy")
    assert problem_of(error) == Problem("cannot start", "try again", "busy")
    assert str(error) == "cannot start\nhint: try again"
    assert problem_of(NotFound("proxy", "gone", advice="check the path")) == Problem("proxy: gone", "check the path")


def test_a_message_from_outside_is_escaped_and_limited() -> None:
    problem = printable_problem("a\x1b\nb" + "\nhint: c\x1b" * 1000)
    assert problem.lines == ["a\\x1b\\nb", *["hint: c\\x1b"] * 8]


def test_the_last_message_of_a_process_keeps_all_its_hints() -> None:
    output = "warning: a\r\nhint: b\r\np2pmods: c\r\nhint: d\r\nhint: e\r\n"
    assert last_problem(output) == Problem("p2pmods: c", "d\ne")
    assert last_problem("") == Problem("")
