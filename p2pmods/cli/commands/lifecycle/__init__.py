"""The commands that start and stop a node. `up.py` runs one, and `service.py` keeps one in the background."""
