"""Alarms: problems that a person must investigate, such as tampered data or withdrawn malware.

Start with `raising.py`, which saves the evidence and records each alarm in the store. `kinds.py` reads that evidence
back and describes each kind of alarm to the user.
"""
