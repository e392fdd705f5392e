"""The commands that set up this machine, change its settings, and undo that. Start with `init.py`."""
