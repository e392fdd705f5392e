"""The peer-to-peer side of a node: the sockets, timers and tasks that drive the state machines in `p2pmods.protocol`.

Open `mesh.py` first. A `Mesh` is this node's presence in one swarm, and it builds and runs these layers, each of
which uses the ones before it:

- `links/` keeps authenticated connections to peers and sends requests over them.
- `discovery/` finds addresses to dial.
- `membership/` tracks which nodes are alive, which are directors and which are banned.
- `transfer/` uploads, downloads and relays files.
- `directory/` finds out which peer has a file or is downloading it.

`builders.py` has one function that constructs each layer. `sharing_policy.py` alone decides which files and module
paths peers may see, and `upload_policy.py` decides when and how fast the node uploads.
"""
