"""The implementations of the commands, mostly one file per command.

Start with `cli/app.py`, which has each command's flags and help and imports the file here only when the command runs.
`status.py` is a typical command that reads a report from the node, and `run.py` one that needs a running node.
`peers_offered_pause.py` also has `offered`, `pause` and `resume`, and `service.py` also has `stop`.
"""
