"""Turn the node's JSON reports into text for people.

Start with `session_summary.py`, which builds the summary that `run` and `get` print at the end; `failures.py`
explains the downloads that failed. `session_progress.py`, `outage_note.py` and `live_status.py` produce output while
a command runs, and `mesh.py` describes peers and swarms.
"""
