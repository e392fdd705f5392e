"""Decides where a module path may be sent.

Open `privacy.py` first. `team_paths.py` has the paths that a team shares, and `unchecked_paths.py` those that must
not reach the checksum database yet. `suspected_paths.py` keeps possibly private paths from the public swarm.
`saved_lists.py` reads the patterns of earlier commands.
"""
