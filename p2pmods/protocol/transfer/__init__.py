"""The transfer of files between nodes: whole, or for large zips in pieces from every node that has some.

Read `messages.py` first. Who wants pieces has `gathering.py`, in which `download.py` chooses what to ask for. Who has
some has `offer.py`, in which a fetcher's `distribution.py` chooses what to show to whom, and `slots.py`.
"""
