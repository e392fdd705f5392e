"""The implementations of the commands, grouped by task, and mostly one file per command.

Start with `cli/app.py`, which has each command's flags and help and imports the file here only when the command runs.
`health/status.py` is a typical command that reads a report from the node, and `building/run.py` one that needs a
running node.
"""
