"""The signed document that says who is in a team, and what its policy is.

The document is a set of signed entries (`entries.py`). Members exchange the entries that they lack (`messages.py`),
and `document.py` derives the same team from the same entries, in whatever order they arrived. `rolls.py` and
`policies.py` merge the edits that were made apart. `edits.py` signs new entries, and `redemption.py` decides who gets
the document and the team's secret.
"""
