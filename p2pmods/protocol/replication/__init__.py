"""The replication of a team's projects: which files they need, and which member keeps copies of them.

Start with `catalogs.py`, the table of what each member has announced. `placement.py` decides from it which projects a
node keeps. `needs.py` defines a needed file, `go_lines.py` a needed Go release, and `messages.py` the wire messages.
`p2pmods.builds.replication` drives them, and `docs/internals/protocol/replication.md` is the specification.
"""
