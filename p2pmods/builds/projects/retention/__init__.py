"""Tracks which files the node has and must keep.

`inventory.py` knows which needed files are here. `last_copies.py` protects them, with the record in `last_needs.py`.
`checkouts.py` finds the projects whose protection has ended, and `protections.py` explains that of the others.
`used_files.py` records the other files that commands use, and `large_graphs.py` finds those that need no checksum
record.
"""
