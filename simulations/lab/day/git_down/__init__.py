"""The `git-down` part of `day`: users who have forgotten p2pmods work while only the Git host is down.

Start with `runner.py`. `actions.py` lists the actions, and `projects.py` creates the history that each one needs.
`users.py` performs them, and `advice.py` says what a user does after a failure. `report.py` judges the results.
"""
