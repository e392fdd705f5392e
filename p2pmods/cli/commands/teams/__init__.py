"""The commands that manage a team, and the lower-level `swarm` commands. Start with `team.py`."""
