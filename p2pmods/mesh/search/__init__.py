"""Finds the peers that have what the directory does not index: private modules, files by hash and version lists.

Open `holders.py` first: it decides whom to ask, and in which order. `survey.py` reaches the rest of a team.
"""
