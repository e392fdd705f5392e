"""The store's SQLite index, and the audit log from which it can be rebuilt.

Open `database.py` first: it has the schema, the connections and the handling of corruption. `files_table.py`,
`marks_refusals_alarms.py`, `counters.py`, `upstream_verdicts.py`, `zip_checks.py` and `version_lists.py` give typed
access to the tables. `audit.py` writes the audit log, `audit_rotation.py` compacts it, and `recovery.py` replays it
into a new index. `timeline.py` reads the times of its events for a merge.
"""
