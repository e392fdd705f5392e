"""Decides where a module path may be sent.

Open `decision.py` first, whose table has the last word. `privacy.py` gathers its facts from the patterns, from the
paths that a team shares (`team_paths.py`) and from `observations.py`. `path_review.py` decides which paths of a
project are possibly private.
"""
