"""A simulated network with a virtual clock, on which the state machines of `p2pmods.protocol` run.

Start with `network.py`, the event loop, and `program.py`, its interface to a node. Three kinds of cluster build on
it:

- `membership_cluster.py` runs only membership and failure detection. Its nodes are in `membership_driver.py`.
- `directory_cluster.py` runs the directory and leases, with a fixed membership and a simple model of downloads. Its
  nodes are in `directory_node.py`.
- `mesh_cluster.py` runs complete nodes with discovery, roles, links and piece transfers, and checks `invariants.py`.
  Its nodes are in `mesh_node.py` and `zip_node.py`.

docs/internals/protocol/index.md defines director, leaf and home. `p2pmods/protocol/directory/home.py` explains leases
and claims.
`git_repos.py` is unrelated to the network: it creates Git repositories for the lab and the tests.
"""
