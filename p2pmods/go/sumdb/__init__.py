"""Verification of checksum databases, without I/O: signed notes, tree heads, tiles and records.

Start with `tlog.py` and `tiles.py`, which define the terms. `consistency.py` has the inclusion and consistency
checks, `note.py` and `mldsa_signature.py` verify signatures, and `records.py` parses lookup responses. The client
that fetches and caches this data is in `p2pmods.sources.sumdb_client`.
"""
