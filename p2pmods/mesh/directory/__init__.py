"""Drives the directory, the distributed index of which node has a file and which node is downloading it.

Open `lookup_client.py` first: it gets metadata from homes and looks up providers. `zip_claim.py` finds a source for a
zip. `service.py` sends directory requests and answers those of peers, with `forwarding.py` for leaves in a large
cluster. `advertise.py` announces this node's files, and `seed_requests.py` asks seeds to copy them.
`neighbor_queries.py` asks peers directly for what the directory does not index.

The state machines are in `p2pmods.protocol.directory`.
"""
