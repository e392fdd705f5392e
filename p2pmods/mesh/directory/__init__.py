"""Drives the directory, the distributed index of which node has a file and which node is downloading it.

The index is spread over the directors, which are nodes that others can connect to. All other nodes are leaves. Each
file is indexed by three directors, its homes, which rendezvous hashing selects. A node that has a file is a provider.
A node that downloads a zip from the upstream for the whole swarm is its fetcher, and a home grants that right as a
lease.

Open `metadata_and_lookups.py` first: it downloads metadata from homes and looks up providers. `zip_claim.py` finds a
source for a zip. `service.py` sends directory requests and answers those of peers, with `forwarding.py` for leaves in
a large cluster. `advertise.py` announces this node's files under the keys from `keys.py`, and `seed_requests.py` asks
seeds to copy them. `neighbor_queries.py` asks peers directly for what the directory does not index.

The state machines are in `p2pmods.protocol.directory`.
"""
