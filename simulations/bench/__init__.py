"""Benchmarks of a node, as ratios against `file://`, direct downloads and Go's own file server.

README.md explains the results. Start with `__main__.py`, which lists the parts. Each part is a module that returns
rows for `table.py`, and runs its processes with `workspace.py`, `children.py` and `nodes.py`.
"""
