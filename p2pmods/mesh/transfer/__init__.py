"""Moves files between nodes.

Open `receiver.py` first for downloads, and `sender.py` for uploads. Large zips travel in pieces from several peers at
once, through the `piece_*.py` modules. `by_hash.py` requests a file by its go.sum hash without the directory, and
`relay.py` passes files between nodes that cannot connect to each other.

A zip can be uploaded while it is still being downloaded (`incoming_files.py`). `streaming_gate.py` decides when that
is safe.
"""
