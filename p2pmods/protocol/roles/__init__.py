"""Decides whether a node is a director or a leaf, and which peers it keeps links to.

Start with `machine.py`, which explains the two roles. `director_lists.py` exchanges lists of directors, using the
messages in `messages.py`. `discovery_effort.py` scales mDNS and dialing down as a node learns of more peers.

`docs/internals/protocol/membership.md` is the specification.
"""
