"""Moves files between nodes.

Open `receiver.py` first for downloads, and `sender.py` for uploads. Large zips travel in pieces from several peers at
once, through the `piece_*.py` modules. `by_hash.py` requests a file by its go.sum hash without the directory, and
`relay.py` passes files between nodes that cannot connect to each other. `slow_transfer.py` aborts slow downloads, and
`byte_counts.py` counts the traffic.

A zip can be uploaded while it is still being downloaded (`incoming_files.py`). `streaming_gate.py` decides when that
is safe.

An object is one exact sequence of bytes for a zip, since two zips with the same `h1:` hash can differ. A follower is
a peer that has subscribed to a node's announcements of an object's pieces. `p2pmods.mesh.directory` explains
providers, fetchers and leases.
"""
