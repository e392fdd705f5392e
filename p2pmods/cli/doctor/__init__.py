"""The checks of `p2pmods doctor`.

The checks of a status report are in `node/control/health.py`, and `node_state.py` words the rows of those that pass.
The other modules here and `cli/commands/health/doctor.py` probe what only a command can see, such as its shell's Go
settings.
"""
