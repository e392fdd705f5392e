"""A simulated network with a virtual clock, on which the state machines of `p2pmods.protocol` run.

Start with `network.py`, the event loop, and `program.py`, its interface to a node. Three kinds of cluster build on
it:

- `membership_cluster.py` runs only membership and failure detection.
- `directory_cluster.py` runs the directory and leases, with a fixed membership and a simple model of downloads.
- `mesh_cluster.py` runs complete nodes with discovery, roles, links and piece transfers, and checks `invariants.py`.
"""
