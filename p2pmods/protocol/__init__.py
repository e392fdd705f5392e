"""The peer-to-peer protocol, as sans-I/O state machines.

Each state machine takes bytes or messages, the time and a source of randomness, and returns actions. The drivers in
`p2pmods/mesh` carry those out on real sockets; tests and simulations run the same code without any.

Start with `directory/home.py`, which explains how a swarm downloads each zip only once. The parts, from the bottom
up, are:

- `wire`: message encoding, framing and multiplexing on a link (the TLS connection between two nodes).
- `identity`: node keys, certificates, signed node records and swarm secrets.
- `membership`: failure detection among the directors (the swarm's supernodes).
- `roles`: whether a node is a director or a leaf (any other node).
- `directory`: who has which zip, and who may download it from the upstream.
- `transfer`: moving files between nodes, whole or in pieces.
- `replication`: the projects that teammates announce, and who keeps copies of them.
- `team`: the signed document of a team that has an administrator.
- `buildcache.py`: the messages of the shared build cache.

`docs/internals/protocol/index.md` is the specification, and defines the terms.
"""
