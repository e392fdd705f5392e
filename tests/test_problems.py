"""Problems carry their hints and codes as data."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from p2pmods.errors import NotFound, UserError, problem_of
from p2pmods.problems import Problem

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
