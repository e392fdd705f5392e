"""The directory: which node has a file, and which one fetches it. Open `lookup_client.py` first.

`zip_claim.py` finds a source for a zip; `advertise.py` publishes what this node has; `directory.py` answers
others.
"""
