"""The sources of files that are other nodes.

Open `client.py` first: it downloads public modules through the swarm's directory. `by_hash.py` finds a file by its
go.sum hash, `private_modules.py` downloads private modules from teammates, and `metadata_for_peers.py` holds the
metadata that this node fetches on behalf of peers. `head_start.py` decides when the upstream starts beside peers,
from their progress and from what `activity.py` observes. `blind_lookup.py` finds out whether a path is public
without sending it, and `after_sleep.py` returns a download to peers when the machine has woken.
"""
