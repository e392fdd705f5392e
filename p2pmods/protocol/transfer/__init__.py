"""File transfer between nodes: whole files, or large zips in pieces from every peer that has some.

Start with `download.py`, which explains piece transfer. `messages.py` defines the messages for both kinds of
transfer, and `limits.py` their limits. The other files implement pieces:

- `piece_list.py`, `bitfield.py`: the signed hashes of a zip's pieces, and sets of pieces.
- `piece_picker.py`: which piece a downloader requests from which peer.
- `piece_announcements.py`: what a node announces to its followers.
- `super_seeding.py`: how a fetcher avoids uploading a piece twice.
- `upload_slots.py`: whose request for pieces is served next.

Nothing here does I/O; the drivers are in `p2pmods/mesh/transfer`.
`docs/internals/protocol/transfer.md` is the specification.
"""
