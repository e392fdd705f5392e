"""Tracks which files the node has and must keep.

`last_needs.py` decides whether a project still protects a file. `record_update.py` gathers the facts for that from an
`observation.py`, and keeps the results in `needs_record.py`, which `record_file.py` saves. `announced_files.py` works
out what teammates may be told about released files.

`last_copies.py` answers the rest of the node from that record, and `inventory.py` knows which needed files are here.
`checkouts.py` notices missing directories. `protections.py` and `missing_projects.py` explain all this to the user.
`used_files.py` records the other files that commands use, and `large_graphs.py` finds those that need no checksum
record.
"""
