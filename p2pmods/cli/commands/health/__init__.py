"""The commands that report whether p2pmods is working. Start with `status.py`."""
