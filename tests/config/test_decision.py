"""`decide` follows the table in its docstring for every combination of facts."""

from __future__ import annotations

from itertools import product

import pytest

from p2pmods.config.privacy.decision import Facts, Recipient, SendPurpose, decide
from p2pmods.config.privacy.path_review import Reason

MATCHES = {
    1: lambda path, _: path.is_private,
    2: lambda path, _: path.is_verified,
    3: lambda _, purpose: purpose is SendPurpose.LOOKUP,
    4: lambda path, purpose: path.doubt and purpose is not SendPurpose.COMMAND,
    5: lambda path, _: path.skips_sumdb,
    6: lambda path, _: path.go_looks_up,
    7: lambda path, _: path.is_kept_from_sumdb,
    8: lambda path, _: path.is_suspected,
    9: lambda path, _: path.doubt and not path.is_inspected,
    10: lambda *_: True,
}
DOUBTS = None, Reason.OWNER, Reason.SCRIPT
ROWS = [[cell.strip() for cell in line.split("|")[1:-1]] for line in decide.__doc__.splitlines() if "|" in line][1:]


def expected(path, recipient, purpose):
    for number, _, *entries in ROWS:
        answer = {
            "yes": True,
            "no": False,
            "": None,
            "(a)": None if purpose is SendPurpose.QUERY or path.was_served else False,
            "(b)": purpose is not SendPurpose.GUESS,
            "(c)": None if path.uses_public_proxy and path.doubt is not Reason.SCRIPT else False,
        }[dict(zip(Recipient, entries, strict=True))[recipient]]
        if answer is not None and MATCHES[int(number)](path, purpose):
            return answer
    raise AssertionError("no row matches")


@pytest.mark.parametrize("purpose", SendPurpose)
def test_every_answer_is_that_of_the_table(purpose):
    choices = [DOUBTS if name == "doubt" else (False, True) for name in Facts._fields]
    for values, recipient in product(product(*choices), Recipient):
        path = Facts(*values)
        verdict = decide(path, recipient, purpose)
        assert verdict.may_send == expected(path, recipient, purpose), (path, recipient)
        assert verdict.may_send or verdict.reason.startswith("private" if path.is_private else "possibly private")


def test_each_doubt_of_a_review_has_its_own_reason():
    doubts = Reason.SCRIPT, Reason.CLONED, Reason.OWNER, Reason.VENDORED, Reason.UNREAD
    reasons = {decide(Facts(doubt=doubt), Recipient.PROXY, SendPurpose.BACKGROUND).reason for doubt in doubts}
    assert len(reasons) == len(doubts)
