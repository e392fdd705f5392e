"""Reads a project's Git repository, without changing it.

`repository.py` finds its directories, and `location.py` says where a project or a command belongs. `refs.py` chooses
the branches and tags that `commits.py` reads. `source_trees.py` finds the modules for `p2pmods get`.
"""
