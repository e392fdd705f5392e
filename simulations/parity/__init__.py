"""Checks that the `go` command does no worse through a node than on its own.

Start with `cases.py`, which lists the cases. `modes.py` runs one case in one mode, using the servers in `world.py`
and the isolated network in `namespace.py`.
"""
