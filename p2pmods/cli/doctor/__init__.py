"""The checks of `p2pmods doctor`.

Start with `finding.py`, which defines the result of a check. `node_checks.py` examines a running node's status and
`disk_checks.py` the data directory's disk. `cli/commands/doctor.py` runs them, along with its own checks of the Go
settings.
"""
