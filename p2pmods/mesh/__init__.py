"""The peer-to-peer side of a node: the sockets, timers and tasks that drive the state machines in `p2pmods.protocol`.

Open `mesh.py` first. A `Mesh` is this node's presence in one swarm, and it builds and runs these layers:

- `links/` keeps authenticated connections (links) to peers and sends requests over them.
- `discovery/` finds addresses to dial.
- `membership/` tracks which nodes are alive, which are banned, and which are directors (nodes that keep the
  directory).
- `search/` chooses the peers to ask for what the directory does not index.
- `transfer/` uploads, downloads and relays files.
- `directory/` finds out which peer has a file or is downloading it.

`builders.py` has one function that constructs each layer, and `coordinator.py` keeps their state machines consistent.
`sharing_policy.py` decides which files and module paths peers may see, and `upload_rate.py` decides how
fast the node uploads. `sumdb_peers.py` exchanges checksum database data with peers, and `report.py` builds the status
reports. `team/` decides who is in a team, and changes its secret.
"""
