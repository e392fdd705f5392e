"""Withholds the module paths that may be private.

`path_review.py` decides about one path. `path_facts.py` gathers its facts, with the help of `cached_copies.py`, and
`reviewer.py` applies the verdicts to projects and commands.
"""
